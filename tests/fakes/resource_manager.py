"""The part of a YARN ResourceManager's REST API that servers use, on a loopback port. `make hadoop` tests the real one."""

import contextlib

from aiohttp import web
from aiohttp.test_utils import TestServer


class FakeResourceManager:
    """`respond`: if set, it is called first, and may return the response for a request."""

    def __init__(self):
        self.url = ""
        self.apps = {}
        self.requests = []
        self.respond = lambda request: None

    def submit(self, tags, state="ACCEPTED", diagnostics="", user="jobs"):
        """Adds an application and returns its ID."""
        name = f"application_1_{len(self.apps) + 1:04}"
        self.apps[name] = {
            "id": name,
            "state": state,
            "user": user,
            "queue": "root.default",
            "diagnostics": diagnostics,
            "applicationTags": ",".join(tags),
        }
        return name

    @property
    def killed(self):
        return {name for name, app in self.apps.items() if app["state"] == "KILLED"}

    @contextlib.asynccontextmanager
    async def serving(self):
        app = web.Application()
        app.router.add_route("*", "/ws/v1/cluster/apps", self._handle)
        app.router.add_route("*", "/ws/v1/cluster/apps/{id}/state", self._handle)
        async with TestServer(app, host="127.0.0.1") as server:
            self.url = str(server.make_url("")).rstrip("/")
            yield self

    async def _handle(self, request):
        self.requests.append(request)
        if (response := self.respond(request)) is not None:
            return response
        if request.method == "PUT":
            self.apps[request.match_info["id"]].update(await request.json())
            return web.json_response({"state": "ACCEPTED"}, status=202)
        found = [
            app
            for app in self.apps.values()
            if request.query["applicationTags"] in app["applicationTags"].split(",")
            and app["state"] in request.query["states"].split(",")
        ]
        return web.json_response({"apps": {"app": found} if found else None})
