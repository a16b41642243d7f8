"""A worker reads its handlers' source, while finalizers and other threads may parse too."""

import ast
import gc

import leveret
from leveret._handlers.unfit_children import unfit_children


def test_a_handlers_source_is_read_although_another_parse_interrupts_that():
    def parse(*_collection):
        ast.parse("a + b")

    with leveret.App("memory://") as app:
        child = app.task(name="child", unique_until="end")(lambda: None)

        def parent():
            leveret.current_job().call("child", child.args())

        thresholds = gc.get_threshold()
        gc.callbacks.append(parse)
        gc.set_threshold(1, 1_000_000)
        try:
            found = unfit_children(parent, {"call"})
        finally:
            gc.set_threshold(*thresholds)
            gc.callbacks.remove(parse)
    assert found == {"child": "unique"}
    assert gc.isenabled()
