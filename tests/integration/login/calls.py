"""Requests that the login tests share."""

from jobserver.client import Token


def bearer(token):
    return Token(token).headers()


async def me(rest, headers):
    """The user's name and permissions, or the status of the refusal."""
    reply = await rest("GET", "/me", headers=headers)
    return (reply.json["name"], reply.json["permissions"]) if reply.status == 200 else reply.status


async def api_token(rest, headers, permissions="jobs:read"):
    reply = await rest("POST", f"/tokens/nightly?permissions={permissions}", headers=headers)
    assert reply.status == 201, reply.text
    return reply.json


async def team_of_new_context(company, rest, name, headers):
    reply = await rest("POST", f"/contexts/{name}", headers=headers)
    assert reply.status == 200, reply.text
    return (await company.context(name)).team
