"""Settings with persistent connections, which a database restart breaks."""

import os

from psycopg.conninfo import conninfo_to_dict

SECRET_KEY = "test"
LOGGING_CONFIG = None  # Print request errors to stderr.
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["shop", "anvilmq.contrib.django_outbox"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "OPTIONS": conninfo_to_dict(os.environ["DATABASE_URL"]),
        "CONN_MAX_AGE": None,
    }
}
