"""The process that keeps schedules is started again after it died, and not too often."""

from itertools import accumulate, repeat

from leveret.schedules.supervisor import wait_after


def test_the_wait_before_a_restart_grows_until_the_process_has_lived_for_a_while() -> None:
    waits = list(accumulate(repeat(0.5, 7), lambda last, lived: wait_after(lived, last), initial=0.0))
    assert waits[1:] == [1, 2, 4, 8, 16, 30, 30]
    assert wait_after(3600, 30) == 1
