"""The worker below `leveret worker --reload`: the same command, which stops when its supervisor has ended."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

from leveret import _core

if TYPE_CHECKING:
    from typing import NoReturn


def main() -> NoReturn:
    """Run it. The arguments: the supervisor's process id, then those of `leveret worker`."""
    # SIGTERM, not SIGKILL: running jobs may still finish, and the others return to the queue.
    _core.signal_when_orphaned(signal.SIGTERM)
    if os.getppid() != int(sys.argv[1]):
        sys.exit(0)  # it ended before it could have been noticed
    from leveret.cli import main as command_line

    # Other users see the arguments of this process, and not its variables.
    command_line(
        ["worker", *(f"--url={os.environ['LEVERET_URL']}" if word == "--url" else word for word in sys.argv[2:])]
    )


if __name__ == "__main__":
    main()
