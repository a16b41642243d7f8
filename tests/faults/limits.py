"""The limits of a day's tasks, and the sets in which tasks have them. native.cpp declares the same for its tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret import at_most

if TYPE_CHECKING:
    from collections.abc import Collection

PERMITS = 2
TOKENS = 12
QUOTA = 2
LIMITS = {
    "permits": at_most(PERMITS, header="customer", name="permits"),
    "tokens": at_most(TOKENS, cost="tokens", name="tokens"),
    "rate": at_most(3 * TOKENS, per=0.1, cost="tokens", name="tokens"),
    "seats": at_most(2, header="customer", until="end", name="seats"),
    "machines": at_most(3, name="machines"),
    "calls": at_most(3, per=0.2, header="customer", name="calls"),
    "documents": at_most(1, header="document", name="documents"),
    "quota": at_most(QUOTA, per=86_400, header="customer", name="quota"),
}
"""By their names in the ledger. No day lasts until a used-up quota is free again."""
SETS = {
    "cost": ("tokens", "rate"),
    "machine": ("permits", "machines"),
    "fair": ("permits", "rate"),
    "document": ("calls", "documents", "machines"),
    "lasting": ("seats", "permits", "tokens"),
    "seat": ("seats",),
    "call": ("calls",),
    "import": ("permits", "quota"),
    "export": ("calls", "quota"),
}
"""The limits of a job that has one of these features in addition to "limit". Without one, it has only "permits"."""
CROWDED = ("cost", "machine", "fair", "document", "lasting")
"""The sets that any send may have. Only the jobs of actions have the others."""
ONLY_PYTHON = {name for name, limits in SETS.items() if "seats" in limits}


def limits_of(features: Collection[str]) -> tuple[str, ...]:
    """Return the limits of a job or a task."""
    return next((SETS[name] for name in features if name in SETS), ("permits",)) if "limit" in features else ()


def has_cost(features: Collection[str]) -> bool:
    """Tell whether one of these limits counts tokens."""
    return any(LIMITS[name].cost for name in limits_of(features))


def holds_rates(features: Collection[str]) -> bool:
    """Tell whether a job fails with `RetryAfter(hold_limit=True)`."""
    return "native" not in features and any(LIMITS[name].per for name in limits_of(features))
