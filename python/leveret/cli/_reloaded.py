"""The worker below `leveret worker --reload`: the same command, which stops when its supervisor has ended."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

from leveret._programs.forks import end_with

if TYPE_CHECKING:
    from typing import NoReturn


def main() -> NoReturn:
    """Run it. The arguments: the supervisor's process id, then those of `leveret worker`."""
    # SIGTERM, not SIGKILL: running jobs may still finish, and the others return to the queue.
    end_with(int(sys.argv[1]), signal.SIGTERM)
    from leveret.cli import main as command_line

    # Other users see the arguments of this process, and not its variables.
    command_line(
        ["worker", *(f"--url={os.environ['LEVERET_URL']}" if word == "--url" else word for word in sys.argv[2:])]
    )


if __name__ == "__main__":
    main()
