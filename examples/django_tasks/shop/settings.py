"""Settings of the example. Jobs are stored in the file leveret.db in BASE_DIR."""

from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY = "for the example alone"  # noqa: S105 - it guards nothing
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["leveret.django", "shop"]
TASKS = {"default": {"BACKEND": "leveret.django.backend.LeveretBackend", "QUEUES": ["default", "mail"]}}
