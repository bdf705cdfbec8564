"""A Django project that uses Celery and does not import AnvilMQ. Its modules are imported as
`shop`.
"""

from shop.celery import app as celery_app

__all__ = ["celery_app"]
