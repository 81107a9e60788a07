"""A Django project on `aioraft.sync.Node.from_env`, for WSGI and ASGI. A release edits `PRICE` in a copy of this file."""

import logging
import os
import time

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

import aioraft
import aioraft.sync

PRICE = 100
LOADED_AT = time.time()


class Till(aioraft.Replicated):
    sales: int = 0

    @aioraft.command
    def charge(self) -> tuple[int, int]:
        self.sales += 1
        return self.sales, PRICE

    @aioraft.query
    def host(self) -> int:
        return os.getpid()


logging.basicConfig(level="INFO", format="%(asctime)s %(process)d %(message)s")
node = aioraft.sync.Node.from_env(objects={"till": Till()}, data_dir="data")
till, lock = node.object(Till, "till"), node.lock("payroll", ttl=60, timeout=20)
if "CALLS_AT_IMPORT" in os.environ:
    till.host()


def charge(_request):
    sales, charged = till.charge()
    own = {"shown": PRICE, "pid": os.getpid(), "loaded_at": LOADED_AT}
    return JsonResponse({"sales": sales, "charged": charged, "host": till.host(), **own})


settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, MIDDLEWARE=["aioraft.django.answer_errors"])
urlpatterns = [path("charge", charge), path("lock", lambda _: JsonResponse({"token": lock.__enter__().token}))]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
