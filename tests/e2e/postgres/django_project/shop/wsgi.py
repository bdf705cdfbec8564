"""The web entry point. It adds a job on import, so that a preloaded server forks with an open
connection.
"""

from django.core.wsgi import get_wsgi_application
from shop import app

application = get_wsgi_application()
app.ref("deployments", "started").add_sync(None)
