"""The shop's tasks. Workers find the `tasks` module of each installed app."""

import leveret


@leveret.task
def total(prices: list[float]) -> float:
    """Add up."""
    return round(sum(prices), 2)
