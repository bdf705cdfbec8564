"""The project's settings. Only CELERY_BROKER_URL differs from a deployment on Redis."""

import json
import os
from pathlib import Path

import sentry_sdk
from sentry_sdk.integrations.celery import CeleryIntegration

CELERY_BROKER_URL = "anvilmq://"

DATA = Path(os.environ["SHOP_DATA"])
SECRET_KEY = "test"
USE_TZ = True
TIME_ZONE = "Europe/Paris"
INSTALLED_APPS = ["django_celery_beat", "django_celery_results", "shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": DATA / "shop.db",
        "OPTIONS": {"timeout": 60, "transaction_mode": "IMMEDIATE"},
    }
}
CELERY_RESULT_BACKEND = "django-db"
CELERY_RESULT_EXTENDED = True
CELERY_BEAT_SCHEDULE = {
    "from settings": {"task": "shop.tasks.remind", "schedule": 1.0, "args": ["settings"]}
}


class FileTransport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            with (DATA / "sentry").open("a") as file:
                file.write(json.dumps(event) + "\n")


sentry_sdk.init(
    dsn="http://key@localhost/1",
    transport=FileTransport,
    traces_sample_rate=1.0,
    integrations=[CeleryIntegration()],
)
