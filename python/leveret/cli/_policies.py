"""RabbitMQ policies for Leveret's queues: those that each version needs, which apply, and how to create them."""

from __future__ import annotations

import base64
import json
import re
import shlex
import ssl
import urllib.error
import urllib.request
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlsplit

from leveret._base.queue_names import ENDING, dead_queue, example_parts

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from leveret._structs import Server

_TIMEOUT = 10.0
_WITH_CONSUMER_TIMEOUT = (3, 12)
"""The first version whose policies take it."""
WITH_TIMEOUTS_IN_QUEUES = (4, 3)
"""The first version that fixes a consumer's timeout when it subscribes, and waits for consumers on a lost server."""
_DISCONNECTED_TIMEOUT = 5000
"""Milliseconds, instead of 60 s. Leveret's workers leave a lost server, so their old consumers never come back."""
_PRIORITY = -1
"""Of Leveret's policies. It is below RabbitMQ's default, so that they displace none of the site's."""
LONGEST_JOB = 30 * 86_400
"""Seconds: `kLongestJob` in `src/transports/rabbitmq/operations/topology.hpp`. A policy can only lower it."""
NEEDLESS = "missing, and the site's own applies"
_LEAST_DELIVERIES = 1000
"""Leveret's own delivery limit. With a smaller one, inspecting jobs makes them dead and deletes dead ones."""
_LEAST_TIMEOUT = 1_800_000
"""Milliseconds: RabbitMQ's default of consumer-timeout."""
_HARM_TO_JOBS = {
    "message-ttl": "makes jobs dead that wait longer",
    "expires": "deletes the queue with its jobs if no worker uses it for that time",
    "delivery-limit": "makes jobs dead that return to the queue that often",
    "acquired-limit": "makes jobs dead that return to the queue that often",
    "delayed-retry-type": "holds returned jobs back, so that ordered jobs run out of order",
    "consumer-timeout": "runs jobs again that take longer, while they still run",
    "overflow": "deletes the oldest jobs of a full queue",
}
_HARM_TO_DEAD_JOBS = {
    "message-ttl": "deletes dead jobs after that time",
    "expires": "deletes the queue with its dead jobs if no program uses it for that time",
    "delivery-limit": "deletes dead jobs that were listed that often",
    "acquired-limit": "deletes dead jobs that were listed that often",
    "delayed-retry-type": "hides dead jobs for a while after each listing",
    "max-length": "deletes the oldest dead jobs if there are more",
    "max-length-bytes": "deletes the oldest dead jobs if they take more",
}
_HARM_TO_STREAMS = {
    "leveret.cancelled": "deletes cancellations, so that cancelled jobs may run",
    "leveret.facts": "may delete pauses, schedules and priorities",
}
"""The streams whose old messages count. A policy's retention wins over a stream's own."""
_FACTS_BYTES = 40_000_000
_OF_QUEUES = {"all", "queues", "quorum_queues"}
_OF_STREAMS = {"all", "queues", "streams"}


@dataclass(frozen=True)
class Policy:
    """A policy of a vhost: as Leveret wants it, or as it is there."""

    name: str
    pattern: str
    definition: dict[str, Any]
    priority: int = _PRIORITY
    apply_to: str = "queues"
    queues: tuple[str, ...] = field(default=(), compare=False)
    """Names of queues that it is for: examples of each kind."""

    def matches(self, queue: str) -> bool:
        """Return whether the policy matches a queue. A pattern that only Erlang can parse counts as a match."""
        if self.apply_to not in (_OF_STREAMS if queue in _HARM_TO_STREAMS else _OF_QUEUES):
            return False
        try:
            return re.search(self.pattern, queue) is not None
        except re.error:
            return True


def version_of(text: str) -> tuple[int, int]:
    """Return major and minor version of "RabbitMQ 3.10.8"; (0, 0) if it has none."""
    found = re.search(r"(\d+)\.(\d+)", text)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def policies(queues: Sequence[str], version: tuple[int, int], longest_job: float | None) -> list[Policy]:
    """Return what a broker of that version should have.

    After `longest_job` seconds a message is taken back from a worker that has not ended its jobs. None: any time.
    """
    spread: dict[str, Any] = {"queue-leader-locator": "balanced"}
    held: dict[str, Any] = {}
    if longest_job is not None and version >= _WITH_CONSUMER_TIMEOUT:
        held["consumer-timeout"] = int(longest_job * 1000)
    if version >= WITH_TIMEOUTS_IN_QUEUES:
        held["consumer-disconnected-timeout"] = _DISCONNECTED_TIMEOUT
    own = ("leveret.lost", "leveret.lost.dead", "leveret.reply.0", "leveret.delay.32ms.v2.0", *_HARM_TO_STREAMS)
    wanted = [Policy("leveret", r"^leveret\.", spread, queues=own)]
    for queue in queues:
        name = re.escape(queue).replace(r"\-", "-")
        wanted.append(Policy(f"leveret.{queue}", f"^{name}{ENDING}$", spread | held, queues=example_parts(queue)))
    return wanted


def _of_site(found: Iterable[Policy]) -> list[Policy]:
    return [one for one in found if one.name.partition(".")[0] != "leveret"]


def fitted(wanted: Sequence[Policy], found: Sequence[Policy]) -> list[Policy]:
    """Return Leveret's policies for a site that has policies of its own.

    RabbitMQ applies one policy to a queue: the one with the highest priority. That stays the site's, unless it loses or
    repeats jobs there. Then Leveret's goes first, and takes over its other keys.
    """
    site = _of_site(found)
    result: list[Policy] = []
    for policy in wanted:
        dead = dead_queue(policy.queues[0])
        if dead not in policy.queues or policy.name == "leveret":
            result.append(_fit(policy, policy.queues, site))
            continue
        # A limit of its length is harmless for a queue of jobs, but not for its dead jobs.
        for_jobs = _fit(policy, [queue for queue in policy.queues if queue != dead], site)
        pattern = policy.pattern.removesuffix("$") + r"(?<=\.dead)$"
        for_dead = replace(policy, name=f"{policy.name}.dead", pattern=pattern, queues=(dead,))
        for_dead = _fit(for_dead, [dead], [*site, for_jobs])
        is_there = any(one.name == for_dead.name for one in found)  # then it must lose the keys that it has taken over
        result += [for_jobs, for_dead] if is_there or for_dead.priority > for_jobs.priority else [for_jobs]
    return result


def _fit(policy: Policy, queues: Sequence[str], others: Sequence[Policy]) -> Policy:
    rivals = [(rival, queue) for queue in queues if (rival := applied(queue, others))]
    if not any(harm(rival, queue) for rival, queue in rivals):
        below = (one.priority - 1 for one in others if any(map(one.matches, policy.queues)))
        return replace(policy, priority=min([_PRIORITY, *below]))
    kept = {
        key: value
        for rival, _ in sorted(rivals, key=lambda each: each[0].priority)
        for key, value in rival.definition.items()
        if not key.startswith("delayed-retry-")
        and not any(harm(replace(rival, definition={key: value}), queue) for queue in queues)
    }
    above = max(rival.priority for rival, _ in rivals) + 1
    return replace(policy, definition=policy.definition | kept, priority=above)


def advice(wanted: Sequence[Policy], found: Sequence[Policy]) -> list[str]:
    """Say where a site's policy and one of Leveret's meet, once `wanted` is in force."""
    site = _of_site(found)
    told: dict[str, None] = {}
    displaced: dict[str, dict[str, None]] = {}  # for each of the site's policies, its harmful keys
    for policy in wanted:
        for queue in policy.queues:
            if (rival := applied(queue, site)) is None:
                continue
            if rival.priority < policy.priority:
                keys = (text.partition(" ")[0] for text in harm(rival, queue))
                displaced.setdefault(rival.name, {}).update(dict.fromkeys(keys))
                continue
            lacking = {key: value for key, value in policy.definition.items() if key not in rival.definition}
            if lacking and applied(queue, [*site, *wanted]) is rival:
                told[f"{rival.name} applies instead of {policy.name}: add {json.dumps(lacking)} to it"] = None
    for name, harmful in displaced.items():
        why = f"its {', '.join(harmful)} would lose or repeat jobs" if harmful else "another policy would lose jobs"
        told[f"{name} gives way to Leveret's, which copy its other keys, because {why}"] = None
    for queue in (queue for policy in wanted[1:] for queue in policy.queues):
        if (one := applied(queue, [*site, *wanted])) and one.definition.keys() & {"max-length", "max-length-bytes"}:
            told[f"{one.name} limits a queue's length: without a SQL store, a full queue holds up all delays"] = None
    return list(told)


def harm(policy: Policy, queue: str) -> list[str]:
    """Return the ways in which a policy makes a Leveret queue lose or repeat jobs, one clause for each."""
    if queue in _HARM_TO_STREAMS:
        return [
            f"{key} {value} {_HARM_TO_STREAMS[queue]}"
            for key, value in policy.definition.items()
            if key == "max-age" or (key == "max-length-bytes" and (queue != "leveret.facts" or value < _FACTS_BYTES))
        ]
    told = _HARM_TO_DEAD_JOBS if queue.endswith(".dead") else _HARM_TO_JOBS
    if queue.startswith("leveret.delay."):
        told = {**told, "message-ttl": "shortens longer delays"}
    return [
        f"{key} {value} {told[key]}"
        for key, value in policy.definition.items()
        if key in told and not _is_harmless(key, value)
    ]


def _is_harmless(key: str, value: Any) -> bool:
    if key == "delayed-retry-type":
        return bool(value == "disabled")
    if key in {"delivery-limit", "acquired-limit"}:
        return bool(value < 0 or value >= _LEAST_DELIVERIES)
    if key == "consumer-timeout":
        return bool(value >= _LEAST_TIMEOUT)
    return key == "overflow" and value == "reject-publish"


def applied(queue: str, found: Sequence[Policy]) -> Policy | None:
    """Return the policy that applies to a queue, or None."""
    return max((one for one in found if one.matches(queue)), key=lambda one: one.priority, default=None)


def harms(wanted: Sequence[Policy], found: Sequence[Policy]) -> list[str]:
    """Return which policies that apply to Leveret's queues lose or repeat jobs, and by what."""
    told: dict[str, None] = {}
    for queue in (queue for policy in wanted for queue in policy.queues):
        if policy := applied(queue, found):
            told.update(dict.fromkeys(f"{policy.name}: {text}" for text in harm(policy, queue)))
    return list(told)


def longest_job(
    queues: Sequence[str], found: Sequence[Policy], version: tuple[int, int], arguments: Callable[[str], dict[str, Any]]
) -> str:
    """Return how long jobs may take before their message is taken back and runs again."""
    if version < _WITH_CONSUMER_TIMEOUT:
        return (
            "jobs that take longer than consumer_timeout in rabbitmq.conf, 30 minutes by default, run again: "
            "rabbitmqctl eval 'application:get_env(rabbit, consumer_timeout).'"
        )
    told: list[str] = []
    for queue in queues:
        policy = applied(queue, found)
        by_policy = policy.definition.get("consumer-timeout") if policy else None
        timeouts = arguments(queue).get("x-consumer-timeout"), by_policy
        timeout = min(filter(None, timeouts), default=None)
        held = f"{timeout / 60_000:,.0f} minutes" if timeout else "consumer_timeout in rabbitmq.conf, 30 by default"
        told.append(f"jobs of {queue} run again after {held}")
    return ", ".join(told) + " (leveret setup --longest-job SECONDS)"


def servers_of(url: str) -> list[Server]:
    """Return the servers of a RabbitMQ url. Raises ValueError."""
    from leveret import _core

    return _core.rabbitmq_servers(url)


def vhost_of(url: str) -> str:
    """Return the vhost of a RabbitMQ url."""
    return servers_of(url)[0].vhost


def set_command(policy: Policy, vhost: str) -> str:
    """Return the command that makes a policy, for a shell on one of the broker's machines."""
    words = ["rabbitmqctl", "set_policy", "-p", vhost, f"--priority={policy.priority}", "--apply-to", "queues"]
    words += [policy.name, policy.pattern]
    return shlex.join([*words, json.dumps(policy.definition)])


class Management:
    """The broker's management plugin, which shows and makes policies over HTTP."""

    def __init__(self, url: str, address: str | None, timeout: float = _TIMEOUT) -> None:
        """Use the URL's user. The default `address` is the URL's first host, with port 15672, or 15671 for amqps."""
        self._timeout = timeout
        self._servers = servers_of(url)
        server = self._servers[0]
        host = f"[{server.host}]" if ":" in server.host else server.host
        default = f"https://{host}:15671" if server.tls else f"http://{host}:15672"
        self.address = (address or default).rstrip("/")
        if urlsplit(self.address).scheme not in {"http", "https"}:
            raise ValueError(
                f"cannot use the management address {self.address!r}: it must begin with http:// or https://"
            )
        pair = f"{server.user}:{server.password}".encode()
        self._authorization = "Basic " + base64.b64encode(pair).decode()
        self._vhost = quote(server.vhost, safe="")

    def _tls(self) -> ssl.SSLContext:
        """Trust the URL's authorities, and the system's too: the plugin may be behind a proxy with a public name."""
        context, server = ssl.create_default_context(), self._servers[0]
        if server.cacertfile:
            context.load_verify_locations(server.cacertfile)
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as for the broker
        if server.certfile:
            context.load_cert_chain(server.certfile, server.keyfile or None, password="")
        if not server.verify and urlsplit(self.address).hostname in {each.host.lower() for each in self._servers}:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context

    def _ask(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        request = urllib.request.Request(  # noqa: S310 - http or https, as checked
            f"{self.address}/api/{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": self._authorization, "Content-Type": "application/json"},
        )
        context = self._tls() if self.address.startswith("https:") else None
        with urllib.request.urlopen(request, timeout=self._timeout, context=context) as answer:  # noqa: S310 - as above
            text = answer.read()
        return json.loads(text) if text else None

    def here(self) -> str:
        """Return why the plugin cannot be used, or an empty text."""
        try:
            self.found()
        except urllib.error.HTTPError as error:
            error.close()
            return (
                f"{self.address} answers {error.code} {error.reason}: the user needs the tag policymaker "
                "(rabbitmqctl set_user_tags USER policymaker)"
            )
        except (OSError, ValueError) as error:
            reason = error.reason if isinstance(error, urllib.error.URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                return (
                    f"cannot trust the certificate of {self.address} ({reason.verify_message}): name its authority "
                    "with cacertfile= in an amqps:// URL or with SSL_CERT_FILE, and its host with --management"
                )
            is_cut = isinstance(reason, ssl.SSLError | ConnectionResetError | BrokenPipeError)
            if is_cut and self.address.startswith("https:"):
                return (
                    f"cannot use TLS with {self.address} ({reason}): check the port, and if it needs a client "
                    "certificate, name one with certfile= in an amqps:// URL"
                )
            return f"there is no management plugin at {self.address} ({reason})"
        return ""

    def found(self, kind: str = "policies") -> list[Policy]:
        """Return the vhost's policies, or its "operator-policies", which are added to them."""
        answer: list[dict[str, Any]] = self._ask("GET", f"{kind}/{self._vhost}")
        return [
            Policy(one["name"], one["pattern"], one["definition"], one["priority"], one["apply-to"]) for one in answer
        ]

    def limits(self) -> dict[str, int]:
        """Return the limits of the vhost: max-queues, max-connections. Those that are not set are not there."""
        answer: list[dict[str, Any]] = self._ask("GET", f"vhost-limits/{self._vhost}")
        return {name: value for one in answer for name, value in one["value"].items() if value >= 0}

    def count(self, what: str) -> int:
        """Return how many queues or connections the vhost has."""
        if what == "connections":  # not in pages, but no more than the limit
            return len(self._ask("GET", f"vhosts/{self._vhost}/connections?columns=name"))
        return int(self._ask("GET", f"queues/{self._vhost}?page=1&page_size=1&columns=name")["total_count"])

    def servers(self) -> int | None:
        """Return how many servers the cluster has, or None if the user lacks the tag monitoring."""
        answer = self._ask_unless("nodes?columns=name", HTTPStatus.UNAUTHORIZED)
        return None if answer is None else len(answer)

    def replicas(self, stream: str) -> list[str]:
        """Return the servers with a replica of a stream; none if it does not exist, or has no statistics yet."""
        answer: dict[str, list[str]] | None = self._ask_unless(f"queues/{self._vhost}/{stream}", HTTPStatus.NOT_FOUND)
        return answer.get("members", []) if answer else []

    def arguments(self, queue: str) -> dict[str, Any]:
        """Return a queue's arguments. For a missing one, return the timeout with which Leveret will create it."""
        answer = self._ask_unless(f"queues/{self._vhost}/{quote(queue, safe='')}", HTTPStatus.NOT_FOUND)
        return dict(answer["arguments"]) if answer else {"x-consumer-timeout": LONGEST_JOB * 1000}

    def _ask_unless(self, path: str, status: HTTPStatus) -> Any:
        """Return the answer, or None if it has this status."""
        try:
            return self._ask("GET", path)
        except urllib.error.HTTPError as error:
            error.close()
            if error.code != status:
                raise
            return None

    def make(self, policy: Policy) -> None:
        """Make a policy, or change it. Raises OSError if the broker refuses."""
        body: dict[str, Any] = {"pattern": policy.pattern, "definition": policy.definition, "apply-to": "queues"}
        body["priority"] = policy.priority
        try:
            self._ask("PUT", f"policies/{self._vhost}/{quote(policy.name, safe='')}", body)
        except urllib.error.HTTPError as error:
            with error:
                why = error.read().decode("utf-8", "replace").strip()
            raise OSError(f"cannot create the policy {policy.name} at {self.address}: {error.code} {why}") from None


def compare(policy: Policy, found: Sequence[Policy]) -> str:
    """Return "missing", `NEEDLESS`, "as it should be", or how a `fitted` policy differs from the one of its name."""
    same = next((one for one in found if one.name == policy.name), None)
    site = _of_site(found)
    rivals = [applied(queue, site) for queue in policy.queues if queue not in _HARM_TO_STREAMS]
    if same is None:
        is_needless = all(rival and rival.priority > policy.priority for rival in rivals)
        return NEEDLESS if is_needless else "missing"
    differences = [
        f"{name} is {same.definition.get(name)}, not {value}"
        for name, value in policy.definition.items()
        if same.definition.get(name) != value
    ]
    if extra := same.definition.keys() - policy.definition.keys() - {"consumer-timeout"}:
        differences.append(f"it also has {', '.join(sorted(extra))}")
    if same.pattern != policy.pattern:
        differences.append(f"its pattern is {same.pattern}, not {policy.pattern}")
    for rival in filter(None, rivals):
        priorities = f"the policy {rival.name} has the priority {rival.priority}, and this one {same.priority}"
        if policy.priority < rival.priority <= same.priority:
            differences.append(f"it displaces the site's own: {priorities}")
        elif same.priority <= rival.priority < policy.priority:
            differences.append(f"it does not apply, because {priorities}")
    if not differences and same.priority > policy.priority:
        differences.append(
            f"its priority is {same.priority}, not {policy.priority}, so it would displace the site's own"
        )
    return "; ".join(dict.fromkeys(differences)) or "as it should be"
