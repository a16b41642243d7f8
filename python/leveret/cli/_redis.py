"""What `leveret doctor` checks on a Redis server with results: the rights of the user, and the eviction policy."""

import secrets

from leveret import _core

RIGHTS = (
    "~leveret:result:* ~leveret:once:* +eval +hlen +hsetnx +expire +hgetall +get +set +del +pttl +select +ping +info "
    "+hset +hget +hkeys +hexists +hdel +scan"
)
"""Of a user that workers and programs log in as."""
_TIMEOUT_MS = 3000


def missing_rights(url: str) -> list[str]:
    """Try what workers and programs do on two keys of its own; return what the server refused, as it says it."""
    name = f"doctor-{secrets.token_hex(8)}"
    result, once = f"leveret:result:{name}", f"leveret:once:{name}"
    commands = [
        ["EVAL", "return 1", "0"],
        ["HSETNX", result, "field", ""],
        ["HLEN", result],
        ["HGETALL", result],
        ["HSET", result, "other", ""],
        ["HGET", result, "other"],
        ["HKEYS", result],
        ["HEXISTS", result, "other"],
        ["HDEL", result, "other"],
        ["EXPIRE", result, "1"],
        ["SET", once, "job", "PX", "1000"],
        ["GET", once],
        ["PTTL", once],
        ["DEL", once],
    ]
    answers = zip(commands, _core.ask_redis(url, commands, _TIMEOUT_MS), strict=True)
    return [f"{words[0]}: {text}" for words, (text, refused) in answers if refused]


def evicts(url: str) -> str | None:
    """Return the policy by which a full server deletes keys; empty: it deletes none; None: its user may not ask."""
    [(answer, refused)] = _core.ask_redis(url, [["INFO", "memory"]], _TIMEOUT_MS)
    if refused:
        return None
    found = {name: value for name, _, value in (line.partition(":") for line in answer.splitlines())}
    limited = found.get("maxmemory", "0") != "0"
    policy = found.get("maxmemory_policy", "noeviction")
    return policy if limited and policy != "noeviction" else ""
