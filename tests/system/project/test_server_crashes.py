"""No process of a test's RabbitMQ crashes unnoticed."""

import pytest
from support.processes import until
from support.rabbitmq_node import RabbitNode, ServerCrashError

pytestmark = pytest.mark.long("starts a server")


def test_a_crash_fails_the_test_unless_it_was_expected():
    with RabbitNode() as node:

        def crash(reason):
            node.ctl("eval", f"proc_lib:spawn(fun() -> error({reason}) end)")
            until(lambda: reason in node.errors(), "the crash is logged")

        node.expect_crash("on_purpose")
        crash("on_purpose")
        node.check()
        assert not node.is_broken()
        crash("by_accident")
        with pytest.raises(ServerCrashError, match="by_accident"):
            node.stop()
