"""Questions about many queues at the same time."""

import threading

from leveret._admin.at_once import at_once
from support.processes import PATIENCE

AT_ONCE = 16


def test_more_queues_than_fit_are_asked_in_turns_and_one_failure_stays_its_own():
    queues = [f"queue-{number}" for number in range(3 * AT_ONCE)]
    together, asked, broken = threading.Barrier(AT_ONCE), [], OSError()

    def ask(queue):
        asked.append(queue)
        together.wait(PATIENCE)
        if queue == queues[AT_ONCE]:
            raise broken
        return queue.upper()

    answers = at_once(ask, queues, AT_ONCE)
    first = next(answers)
    assert sorted(asked) == sorted(queues[:AT_ONCE])
    assert [first, *answers] == [(queue, broken if queue == queues[AT_ONCE] else queue.upper()) for queue in queues]
