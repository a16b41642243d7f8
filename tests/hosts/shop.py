"""A site for test_web_servers.py. It sends jobs from requests, from forks, and while it exits."""

import asyncio
import atexit
import os

import leveret

app = leveret.App()


@app.task(name="note")
def note(what: str, sender: int) -> str:
    with open("notes", "a") as file:  # noqa: PTH123
        file.write(f"{what} {sender}\n")
    return what


def answer(what: str) -> bytes:
    result = note.send(what, os.getpid()).result(120)
    if what.startswith("/fork"):
        if (child := os.fork()) == 0:
            try:
                note.send(f"{what}/child", os.getpid())
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    return f"{result} {os.getpid()}".encode()


def wsgi(environ, start_response):
    body = answer(environ["PATH_INFO"])
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, _receive, send):
    if scope["path"].startswith("/fork"):
        body = await asyncio.to_thread(answer, scope["path"])
    else:
        job = await note.send_async(scope["path"], os.getpid())
        body = f"{await job.result_async(120)} {os.getpid()}".encode()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


if "SHOP_IS_SERVED" in os.environ:
    atexit.register(lambda: app.send_task("note", ["exit", os.getpid()], queue="default"))
if "SHOP_SENDS_EARLY" in os.environ:
    note.send("import", os.getpid())
