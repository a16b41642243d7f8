"""The processes that `leveret worker` starts, and how they find an app."""
