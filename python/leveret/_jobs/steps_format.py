"""What the gates of a job contain. Handlers write it, and the command line and the dashboard read it.

src/gates/names.hpp lists the gates. That of a job's steps has these entries, whose values are JSON objects:

| key | value |
| --- | --- |
| `step NAME` | a `Step`. That of a function also has `ms`: how long it took |
| `failed NAME` | the exception of a step, if the handler has caught it and gone on. Empty if it was taken back |
| `failed NAME⇥wait N` | that of the N-th wait for the step's children |
| `failed NAME⇥cause` | the exception from outside the steps that has led to this undo |
| `failed NAME⇥timeout N` | the N-th timeout around the step has ended after it, and before the next call |
| `failed NAME⇥cut N` | for the N-th time, another timer has cancelled calls that begin with this one |
| `failed NAME⇥after timeouts` | `places`: the call sites of timeouts that had no call, and have led to this one |
| `failed NAME⇥unseen timer` | no failure, but each run must read it: the call was in a timeout that no hook has seen |
| `failed ⇥overtaken …` | empty, and each run must read it: a run has ended because of another, see `OtherRuns` |
| `timeout NAME` | `until`: the deadline of a `job.timeout` |
| `until N NAME` | `until`: the deadline of a run's N-th wait for a value or for children, counted from 1; `wants` |
| `refused NAME` | `wants` and `refused`, as of the last run that was told only values of other types |
| `ended N NAME` | `timed_out`: whether children were unfinished when a run first found that deadline passed |
| `version` | a number: the task's version when the job stored its first entry. Left out for 1 |
| `returned …` | `until`: when workers with a lower version stop returning the job, see `Version` |
| `again …` | empty: counts the runs that have begun again because they loaded a stored value's class late |
| `woken NAME` | empty: an operator has ended this sleep |
| `catches`, `undoes` | empty: the job catches its cancellation, and has begun its undo |
| `passed NAME` | empty: such a job has got past this sleep, or past a wait for children: `NAME⇥wait N` |
| `canceller` | `until`: for how long such a job leaves its descendants with permits to its canceller |
| `before undo` | a number: how many steps it had stored by then |
| `spared GROUP` | empty: it has started these children to undo something, so no cancellation reaches them |
| `caught NAME` | empty: this call raises the job's cancellation |
| `result N NAME` | not JSON: a copy of the children's ends after that wait, see leveret._workflows.children.ends |

The gate `told ID` has the values of `tell`. Each key is a name, a line feed and a time. `WAKE_UP` describes its others.
A job that times out puts `timed_out` under the key of the first value, see leveret._jobs.answers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import msgspec

from leveret import _core

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client
    from leveret._structs import Gate

STEP = "step "
FAILED = "failed "
DEADLINE = "timeout "
UNTIL = "until "
ENDED = "ended "
REFUSED = "refused "
RESULT = "result "
WOKEN = "woken "
RETURNED = "returned "
AGAIN = "again "
CATCHES = "catches"
UNDOES = "undoes"
PASSED = "passed "
BEFORE_UNDO = "before undo"
CANCELLER = "canceller"
SPARED = "spared "
CAUGHT = "caught "
WAIT = "\twait "
CAUSE = "\tcause"
TIMEOUT = "\ttimeout "
CUT = "\tcut "
AFTER_TIMEOUTS = "\tafter timeouts"
UNSEEN_TIMER = "\tunseen timer"
OVERTAKEN = FAILED + "\tovertaken "
VERSION = "version"
VERSIONS = _core.gates_of_kind(_core.GateKind.VERSIONS)
"""The gate with an empty entry `N TASK` for each version above 1 with which a job has begun."""
WAKE_UP = "\n~"
"""Follows the name in the key of an empty entry of `told ID`, by which an operator lets a job run without a value.

Then comes a number that falls. So the key is behind all values and before earlier wake-ups, and a job can wait again
for the keys before it.
"""
_NUMBERED = (UNTIL, ENDED, RESULT)
OF_A_NAME = (STEP, *(f"{prefix}1 " for prefix in _NUMBERED))
"""How the keys begin that a run asks for together. It always has the `failed` entries."""
_LONGEST_NAME = 255
"""In bytes."""

type Kind = Literal["step", "sleep", "receive", "start", "timeout"]
"""The method that has kept a step. `call` keeps a `start`."""


class Step(msgspec.Struct, omit_defaults=True):
    """The value of an entry. The entries `until` and `ended`, and values that were told, have no kind."""

    kind: str = ""
    result: msgspec.Raw = msgspec.Raw()
    """What a function has returned or a job was told, as JSON."""
    value_type: Any = None
    """The Python type of `result` if JSON does not have it, as for the result of a job."""
    overrides: dict[str, dict[str, str]] | None = None
    """What the classes in `result` define themselves: see leveret._types.overrides."""
    sent: bool = False
    """Whether `result` describes jobs that a function has sent and returned."""
    timed_out: bool = False
    until: int = 0
    """When a sleep or a wait ends, also that of a `call`, in milliseconds since 1970."""
    deadline: str = ""
    """The name of the `job.timeout` that ends a sleep early, or has ended a `receive`."""
    group: str = ""
    """Names the gates of the children. Empty if there are none."""
    children: int = 0
    only: tuple[str, str] | None = None
    """The queue and the task of an only child, which saves reading the gate `sent`."""
    blocks: list[tuple[str, str]] = []
    """The timeouts of asyncio around the call: see leveret._workflows.replay.hidden_outcomes."""
    beside: list[int] = []
    """The tasks with timers next to the call: see leveret._workflows.asyncio_support.watchdogs."""
    within: dict[str, int] = {}
    """By the name of each `job.timeout` around the call: the milliseconds for which its run had been in that block."""
    is_in_branch: bool = False
    """Whether another task than the handler's has made the call. Stored only inside a timeout."""
    wants: Any = None
    """The type for which a `receive` asks: see leveret._jobs.wanted. Earlier releases do not store it."""
    refused: int = 0
    """How many values did not have it."""

    @property
    def has_one_result(self) -> bool:
        """Whether both `step` and `call` can use it, so that a deployment may change one into the other."""
        return self.children == 1 or (self.kind == "step" and not self.sent)


read_step = msgspec.json.Decoder(Step).decode


class SentChildren(NamedTuple):
    """One message of children. Their ids are `root/1` to `root/jobs`."""

    root: str
    jobs: int
    queue: str
    task: str


def check_name(name: object, doing: str) -> None:
    """Raise TypeError or ValueError if this cannot name a step. `doing` is for the message."""
    if not isinstance(name, str):
        raise TypeError(f"cannot {doing}: the first argument must be a name, as str, not {type(name).__name__}")
    is_text = name.isprintable() or not any(each < " " or "\ud800" <= each <= "\udfff" for each in name[:_LONGEST_NAME])
    if not (is_text and 0 < len(name.encode(errors="replace")) <= _LONGEST_NAME):
        raise ValueError(
            f"cannot {doing} {name[:50]!r}: a name must have 1 to {_LONGEST_NAME} bytes of text without control "
            "characters; use a number or a hash in place of data"
        )


def first_told(name: str, first_since: int) -> str:
    """Return the lowest key that a value for a job may have. Those before it were for earlier jobs with its id."""
    return f"{name}\n{first_since:015}"


def keys_beside(key: str) -> list[str]:
    """Return a key, and the usual other keys of the same step."""
    name = key.split(" ", 2 if key.startswith(_NUMBERED) else 1)[-1]
    return list({key, *(prefix + name for prefix in OF_A_NAME)})


def entries(client: Client, gate: str, first: str = "", limit: int = 1000) -> Iterator[tuple[str, bytes, bool, int]]:
    """Yield key, value, whether it is a failure, and time of a gate's entries from the key `first` on.

    `limit` is the size of the first page.
    """
    page, more = client.read_entries(gate, first=first, limit=limit)
    yield from page
    while more:
        last = page[-1][0]
        page, more = client.read_entries(gate, first=last + "\x01")  # keys have no byte below that
        yield from page


def sent_children(client: Client, group: str) -> Iterator[SentChildren]:
    """Yield the messages of a group in the order of the children."""
    for _, value, _, _ in entries(client, _core.sent_gate(group)):
        root, jobs, queue, task = value.decode().split(" ", 3)
        yield SentChildren(root, int(jobs), queue, task)


def last_gates(client: Client, job: str) -> tuple[Gate | None, list[Gate]]:
    """Return the gate with the steps of the last job that had this id and steps, and those with its children's ends."""
    gates = client.read_gates(jobs=[job])
    of_steps = [each for each in gates if _core.kind_of_gate(each.name) is _core.GateKind.STEPS]
    if not of_steps:
        return None, []
    steps = max(of_steps, key=lambda gate: _core.first_since_of_gate(gate.name))
    return steps, [
        each for each in gates if each.owner == steps.name and _core.kind_of_gate(each.name) is _core.GateKind.ENDS
    ]
