"""The module that the processes of `leveret celery` import for their app."""

import json
import os

from leveret.celery._loading import VARIABLE, load

app = load(json.loads(os.environ[VARIABLE]))
