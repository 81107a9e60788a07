"""A Django project whose cache is an aioraft cluster. Serve it by `gunicorn --preload django_site:application`."""

from __future__ import annotations

import os
from typing import Any

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

from django_cache import connected

NODES = os.environ["NODES"]

settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": "django_cache.ClusterCache", "LOCATION": NODES}},
    ROOT_URLCONF=__name__,
    SECRET_KEY="not one",
)


def count(_request: HttpRequest) -> Any:
    """Increment two counters: one by get and set under a lock, the other by `incr`, which needs no lock."""
    with connected(NODES).lock("counting"):
        cache.set("under a lock", cache.get("under a lock", 0) + 1)
    return JsonResponse({"added": cache.incr("added"), "worker": os.getpid()})


urlpatterns = [path("count", count)]
application = get_wsgi_application()
cache.set("added", 0)  # connect before gunicorn forks the workers
