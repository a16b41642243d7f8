"""A worker lacks the class of a stored value or exception. Between two runs, the tests unload the module `bank`."""

from __future__ import annotations

import asyncio
import copy  # noqa: F401 - for the expressions
import dataclasses
import importlib
import itertools
import json  # noqa: F401 - for the expressions
import pickle  # noqa: F401 - for the expressions
import subprocess
import sys
from contextlib import suppress
from typing import Any

import leveret
import msgspec
import pydantic
import pytest
from django.db.models.expressions import Func  # noqa: F401 - it asks a value for hooks
from leveret import current_job
from leveret._tasks.publishing import connection_of
from leveret._types.class_names import name_of
from leveret.testing import Engine
from support.processes import PATIENCE

BANK = f"""
import dataclasses, enum, sys, typing, msgspec, pydantic
shop = sys.modules[{__name__!r}]

@dataclasses.dataclass(frozen=True, order=True)
class Receipt:
    paid: bool = True
    items: int = 2
    def is_paid(self): return self.paid
class Model(pydantic.BaseModel):
    paid: bool = True
class Struct(msgspec.Struct):
    paid: bool = True
class Pair(typing.NamedTuple):
    paid: bool = True
    count: int = 2
class Status(enum.Enum):
    PAID = "paid"
    UNKNOWN = None
class Word(enum.StrEnum):
    PAID = "paid"
class Number(enum.IntEnum):
    PAID = 1
@dataclasses.dataclass
class Debt:
    open: int = 0
    def __bool__(self): return self.open > 0
@dataclasses.dataclass
class Card(shop.Payment):
    paid: bool = True
    def is_final(self): return True

class Bill(shop.Invoice):
    paid: bool = True

class Response:
    def __init__(self): self.status = 200
    @property
    def ok(self): return True
class Declined(shop.PaymentError):
    is_soft = True
    code = 51
    def __init__(self): self.response, self.receipt, self.amount = Response(), Receipt(), 5
    def __str__(self): return "declined"
"""

_numbers = itertools.count()


@dataclasses.dataclass
class Payment:
    amount: int = 5

    def cents(self):
        return 100 * self.amount

    def is_final(self):
        return False


@dataclasses.dataclass
class Box:
    inside: Any


class ModelBox(pydantic.BaseModel):
    inside: Any


class Invoice(pydantic.BaseModel):
    amount: int = 5


class Folder(pydantic.BaseModel):
    invoice: Invoice


@dataclasses.dataclass
class Wallet:
    payment: Payment


class PaymentError(Exception):
    is_soft = False


def bank():
    return importlib.import_module("bank")


def unload():
    for kind in vars(sys.modules.pop("bank", object)).values():
        if isinstance(kind, type) and kind.__module__ == "bank":
            kind.__module__ = "unloaded"  # its bases still know it
    name_of.cache_clear()


class Site:
    def __init__(self):
        self.app = leveret.App("memory://")
        self.done = []

    def do(self, what):
        current_job().step(what, self.done.append, what)

    def choose(self, is_paid, value):
        try:
            way = "ship" if is_paid(value) else "cancel"
        except Exception:  # noqa: BLE001 - it must not catch the stop
            way = "cancel"
        self.do(way)

    def run(self, flow, told=None):
        """Return whether the job has stopped after its sleep. Then it is replayed with the import."""
        task = self.app.task(name=f"order{next(_numbers)}")(flow)
        with Engine(self.app) as engine:
            job = task.send()
            if told:
                job.tell("charge", told())
            engine.run_until_idle()
            unload()
            before = self.done.copy()
            engine.advance(3600)
            if stopped := job.state() == "dead":
                with pytest.raises(leveret.JobDead) as dead:
                    job.result(0)
                assert "`import bank`" in dead.value.error
                assert (dead.value.attempts, self.done) == (1, before)
                bank()
                connection_of(self.app).client().replay("default", [], all=True)
                engine.advance(3600)
            self.has_imported = "bank" in sys.modules
            bank()
            self.result = self.app.job(job.id).result(0)
        return stopped


@pytest.fixture
def site(tmp_path, monkeypatch):
    (tmp_path / "bank.py").write_text(BANK)
    monkeypatch.syspath_prepend(tmp_path)
    made = Site()
    with made.app:
        yield made
    unload()


def maker(text):
    def make():
        return eval(text, globals() | vars(bank()))  # noqa: S307 - the test's

    def annotated() -> Payment:
        return make()

    return annotated if text == "Card()" else make


def user(text):
    return eval(f"lambda it: {text}")  # noqa: S307 - the test's


def order(site, value, use):
    def flow():
        it = current_job().step("charge", maker(value))
        current_job().sleep("packing", 60)
        site.choose(user(use), it)

    return flow


@pytest.mark.parametrize(
    ("value", "use"),
    [
        *((f"{kind}()", "it.paid") for kind in ("Receipt", "Model", "Struct", "Pair", "Card")),
        *((f"{kind}.PAID", "it.name") for kind in ("Status", "Word", "Number")),
        ("Status.UNKNOWN", "it"),
        ("Receipt()", "it.is_paid()"),
        ("Receipt()", "it.items == 2"),
        ("Receipt()", "getattr(it, 'is_paid', False)"),
        ("Receipt()", "vars(it)['paid']"),
        ("Receipt()", "dataclasses.asdict(it)"),
        ("Receipt()", "dataclasses.replace(it)"),
        ("Receipt()", "copy.deepcopy(it).paid"),
        ("Receipt()", "sorted([it, it])"),
        ("Pair()", "it.count == 2"),
        ("Pair()", "it._asdict()"),
        ("Debt()", "not it"),
        ("Card()", "it.is_final()"),
        ("{'a': [(1, Receipt())]}", "it['a'][0][1].paid"),
        ("{Receipt()}", "it.pop().paid"),
        ("{Status.PAID: 1}", "[*it][0].value"),
        ("Box(Receipt())", "it.inside.paid"),
        ("Wallet(Card())", "it.payment.paid"),
        ("Folder(invoice=Bill())", "it.invoice.paid"),
        ("ModelBox(inside=Receipt())", "it.inside.paid"),
        ("ModelBox(inside=Word.PAID)", "it.inside.name"),
    ],
)
def test_a_job_that_needs_the_object_stops_and_its_replay_goes_the_right_way(site, value, use):
    assert (site.run(order(site, value, use)), site.done) == (True, ["ship"])


@pytest.mark.parametrize(
    ("value", "use"),
    [
        ("Receipt()", "it and f'{it} {it!r}'"),
        ("Receipt()", "it['paid'] if isinstance(it, dict) else it.paid"),
        ("Receipt()", "type(it).__name__ == 'Receipt'"),
        ("Receipt()", "pickle.loads(pickle.dumps(it)) == it"),
        ("Folder(invoice=Bill())", "it.model_dump() == {'invoice': {'amount': 5}} and Folder(invoice=it.invoice)"),
        ("Wallet(Card())", "dataclasses.asdict(it)['payment']['amount']"),
        ("ModelBox(inside=[Model(), Word.PAID, Pair(), Number.PAID])", "it.model_dump_json()"),
        ("Model()", "dict(it)['paid']"),
        ("Box(Model())", "dataclasses.asdict(it)"),
        ("Pair()", "it[0] and it == (True, 2) and json.dumps(it)"),
        ("Word.PAID", "it == 'paid' and it.upper() and {'paid': 1}[it] and f'{it}' == str(it) == 'paid'"),
        ("Number.PAID", "it + 1 == 2 and it < 1.5 and str(it) == '1' and Func(it)"),
        ("Card()", "isinstance(it, Payment) and it.amount == 5 and it.cents() == 500"),
    ],
)
def test_a_job_that_needs_only_the_data_goes_on_with_a_warning_for_each_class(site, value, use, caplog):
    assert (site.run(order(site, value, use)), site.done, site.has_imported) == (False, ["ship"], False)
    assert caplog.text.count("`import bank`") == (4 if "ModelBox" in value else 1)


@pytest.mark.parametrize(
    ("value", "use"),
    [
        ("Receipt()", "isinstance(it, bank().Receipt) and it.is_paid() and dataclasses.asdict(it)"),
        ("Receipt()", "bank().Receipt() == it"),
        ("Status.PAID", "it == bank().Status.PAID"),
        ("Status.PAID", "it is bank().Status.PAID"),
        ("{Status.PAID: 1}", "it.get(bank().Status.PAID)"),
    ],
)
def test_a_job_that_imports_the_class_late_goes_the_right_way(site, value, use):
    assert (site.run(order(site, value, use)), site.done) == (False, ["ship"])


def test_a_result_that_depends_on_a_late_import_is_right(site):
    def flow():
        it = current_job().step("charge", maker("Status.PAID"))
        current_job().sleep("packing", 60)
        return user("it is bank().Status.PAID")(it)

    assert (site.run(flow), site.result) == (False, True)


def test_a_job_stops_if_each_run_meets_a_new_process_and_imports_late(site):
    runs = []

    def flow():
        runs.append(1)
        if len(runs) <= 22:
            unload()
        order(site, "Status.PAID", "it is bank().Status.PAID")()

    assert (site.run(flow), site.done, len(runs)) == (True, ["ship"], 23)


@pytest.mark.parametrize(
    "value",
    [
        "Receipt()",
        "Model()",
        "Pair()",
        "Card()",
        "[Status.PAID, Status.UNKNOWN]",
        "{Word.PAID: Number.PAID}",
        "Wallet(Card())",
        "Folder(invoice=Bill())",
        "Box(Receipt())",
        "ModelBox(inside=[Receipt(), Word.PAID])",
    ],
)
def test_a_value_that_is_passed_on_keeps_its_class(site, value):
    echo = site.app.task(name="echo")(lambda it: bank() and it)

    def flow():
        job = current_job()
        it = job.step("charge", maker(value))
        job.sleep("packing", 60)
        it = job.step("again", lambda: it)
        job.start("echo", [echo.args(it)])
        return it

    assert (site.run(flow), repr(site.result)) == (False, repr(maker(value)()))


@pytest.mark.parametrize("source", ["step", "call", "results", "ends", "told"])
@pytest.mark.parametrize("is_async", [False, True])
def test_each_source_of_values_is_guarded(site, source, is_async):
    make = maker("Receipt()")
    child = site.app.task(name="child")(make)

    def flow():
        job = current_job()
        it = {
            "step": lambda: job.step("charge", make),
            "call": lambda: job.call("charge", child.args()),
            "results": lambda: next(job.start("charge", [child.args()]).results()),
            "ends": lambda: next(job.start("charge", [child.args()]).ends()).result,
            "told": lambda: job.receive("charge"),
        }[source]()
        job.sleep("packing", 60)
        site.choose(user("it.paid"), it)

    async def flow_async():
        job = current_job()
        if source in {"results", "ends"}:
            (it,) = await getattr(await job.start_async("charge", [child.args()]), f"{source}_async")()
        elif source == "told":
            it = await job.receive_async("charge")
        else:
            it = await (job.step_async("charge", make) if source == "step" else job.call_async("charge", child.args()))
        await job.sleep_async("packing", 60)
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.to_thread(site.choose, user("it.paid"), it.result if source == "ends" else it))

    assert (site.run(flow_async if is_async else flow, make), site.done) == (True, ["ship"])


@pytest.mark.parametrize("use", ["it.name == 'PAID'", "it is bank().Status.PAID", "swallowing(it)"])
@pytest.mark.parametrize("method", ["step", "undo"])
def test_a_function_that_needs_the_class_of_its_argument_stores_nothing(site, method, use):
    def flow():
        job = current_job()
        it = job.step("charge", maker("Status.PAID"))
        job.sleep("packing", 60)
        with suppress(BaseException):
            return getattr(job, method)("refund", user(use), it)
        with suppress(BaseException):
            site.do("cancel")
        return None

    assert (site.run(flow), site.result, site.done) == (True, True, [])


@pytest.mark.parametrize(
    ("value", "annotation", "arrived"),
    [
        ("Receipt()", dict, {"paid": True, "items": 2}),
        ("Model()", dict[str, bool] | None, {"paid": True}),
        ("Word.PAID", str, "paid"),
        ("Number.PAID", int | str, 1),
        ("Pair()", tuple[bool, int], (True, 2)),
        ("Bill()", Invoice, Invoice()),
        ("Card()", Payment, Payment()),
    ],
)
def test_an_annotated_child_takes_a_substitute(site, value, annotation, arrived):
    def take(it):
        site.done.append(it)

    take.__annotations__ = {"it": annotation}
    child = site.app.task(take)

    def flow():
        it = current_job().step("charge", maker(value))
        current_job().sleep("packing", 60)
        current_job().call("child", child.args(it))

    assert (site.run(flow), site.done) == (False, [arrived])


def test_a_worker_warns_of_an_argument_whose_class_it_lacks(site, caplog):
    task = site.app.task(name="take")(lambda it: it["open"])
    with Engine(site.app) as engine:
        task.send(bank().Debt())
        unload()
        engine.run_until_idle()
    assert "'bank:Debt' is read as plain data" in caplog.text


def swallowing(it):
    with suppress(BaseException):
        return it.name == "PAID"


@pytest.mark.parametrize("in_a_step", [False, True])
def test_a_type_error_of_a_function_in_c_leads_to_no_other_call(site, in_a_step):
    def flow():
        it = current_job().step("charge", maker("Struct()"))
        current_job().sleep("packing", 60)
        try:
            current_job().step("read", msgspec.structs.asdict, it) if in_a_step else msgspec.structs.asdict(it)
        except TypeError:
            site.do("cancel")

    assert (site.run(flow), site.done) == (True, [])


def test_the_text_of_an_enum_in_a_name_repeats_no_step(site):
    def flow():
        site.do(f"mail {current_job().step('charge', maker('Status.PAID'))}")
        current_job().sleep("packing", 60)

    assert (site.run(flow), site.done) == (True, ["mail Status.PAID"])


def decline():
    raise bank().Declined


@pytest.mark.parametrize(
    ("use", "stops"),
    [
        ("it.code == 51", True),
        ("getattr(it, 'code', None)", True),
        ("it.is_soft", True),
        ("it.receipt.paid", True),
        ("it.response.ok", True),
        ("it.amount == 5 and it.response.status == 200 and not hasattr(it, 'other')", False),
        ("type(it).__name__ == 'Declined'", False),
        ("isinstance(it, bank().Declined)", False),
        ("type(it) is bank().Declined", False),
    ],
)
def test_a_stored_exception_gives_no_wrong_answer(site, use, stops):
    def flow():
        try:
            current_job().step("charge", decline)
        except PaymentError as error:
            current_job().sleep("packing", 60)
            site.choose(user(use), error)

    assert (site.run(flow), site.done) == (stops, ["ship"])


@pytest.mark.parametrize("otherwise", ["cancel", "skip", "return", "raise"])
@pytest.mark.parametrize("logs", [False, True])
def test_a_substitute_exception_leads_no_other_way(site, otherwise, logs):
    def flow():
        try:
            current_job().step("charge", decline)
        except PaymentError as error:
            if logs:
                site.do("log")
            if str(error) == "declined":
                current_job().sleep("packing", 60)
            elif otherwise == "cancel":
                with suppress(Exception):
                    site.do("cancel")
            elif otherwise == "return":
                return
            elif otherwise == "raise":
                raise
        site.do("ship")

    assert (site.run(flow), site.done) == (True, ["log"] * logs + ["ship"])


LAZY = """
__lazy_modules__ = ["cards", "lib.errors", "lib.receipts"]  # as `lazy import`; older Pythons import them immediately
import sys, leveret
import lib.errors, lib.receipts
from cards import Card
app = leveret.App("sqlite:///jobs.db")

def decline():
    raise lib.errors.Declined

@app.task
def order():
    job = leveret.current_job()
    try:
        job.step("first", decline)
    except Exception as error:
        code = error.code
    card, receipt = job.step("second", lambda: (Card(True), lib.receipts.Receipt(True)))
    job.receive("packed")
    print(code, card.valid, receipt.paid)

order.options(id="it").send() if sys.argv[1] == "send" else app.job("it").tell("packed", 1)
app.worker().run_until_idle()
"""


def test_lazy_imports_of_the_tasks_module_are_resolved(tmp_path):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/errors.py").write_text("class Declined(Exception): code = 51")
    (tmp_path / "lib/receipts.py").write_text("import typing\nclass Receipt(typing.NamedTuple): paid: bool")
    (tmp_path / "cards.py").write_text("import typing\nclass Card(typing.NamedTuple): valid: bool")
    (tmp_path / "shop.py").write_text(LAZY)
    said = [
        subprocess.check_output([sys.executable, "shop.py", word], cwd=tmp_path, text=True, timeout=PATIENCE)
        for word in ("send", "tell")
    ]
    assert said == ["", "51 True True\n"]
