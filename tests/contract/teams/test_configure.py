"""PATCH /contexts/<name>: its input, permissions, limits, audit entries and secrets."""

import asyncio
import json

from jobserver.model import BinaryRecord, BinaryType
from jobserver.model.access.team_limits import Limit
from jobserver.model.contexts.setting_rules import SettingRules
from jobserver.model.errors import ContextInitFailed
from jobserver.model.secrets.redaction import MASK
from jobserver.service.known_names import ResolvedNameCache

SHOP = "/contexts/sales-shop"
SETTINGS = f"{SHOP}/settings"


async def test_settings_are_set_and_unset_through_any_server(world):
    before = await world.first.ok("ann", "GET", SETTINGS)
    done = await world.first.ok("ann", "PATCH", f"{SHOP}?a=1&grace=1s", "spark.x = 2, num-cpu-cores = 7")
    assert done == {"context": "sales-shop", "changed": True, "newDriver": True, "warnings": []}
    assert await world.second.ok("amy", "GET", SETTINGS) == before | {
        "a": "1",
        "spark.x": "2",
        "num-cpu-cores": "7",
    }
    assert not (await world.second.ok("ann", "PATCH", SHOP, {"a": 1}))["changed"]
    await world.second.ok("ann", "PATCH", SHOP, "spark.x = null")
    done = await world.second.ok("ann", "PATCH", SHOP, dict.fromkeys(("a", "b", "num-cpu-cores")))
    assert done["warnings"] == ["b was not set"]
    assert await world.first.ok("ann", "GET", SETTINGS) == before


async def test_unsetting_stored_partitions_restores_the_default_of_a_new_context(world):
    for value, stored in ((False, "false"), (None, "true")):
        await world.first.ok("ann", "PATCH", SHOP, {"stored-partitions": value})
        assert (await world.first.ok("ann", "GET", SETTINGS))["stored-partitions"] == stored


async def test_a_change_is_validated_and_authorized_like_a_creation(world):
    ask, driver = world.first, world.cluster.driver()
    ask.service.contexts._rules = SettingRules(["spark.master"], {"spark.driver.memory": "8g"})
    ask.service.store.limits.source = lambda team: {Limit.DRIVER_MEMORY: 2**31}
    await ask.upload("bob", "risk-code")
    for settings in [
        {"max-jobs": 0},
        {"maxjobs": 1},
        {"launcher.spark.master": "local"},
        {"spark.driver.memory": "9g"},
        {"spark.driver.memory": "4g"},
        {"cp": "risk-code"},
        {"cp": "absent"},
        {"db.password": MASK},
        {"spark.proxy.user": "bob"},
    ]:
        created = await ask.status("ann", "POST", "/contexts/other", {"spark.context-settings": settings})
        assert await ask.status("ann", "PATCH", SHOP, settings) == created >= 400, settings
    await ask.grant("context", "sales-shop", "run")
    assert await ask.status("bob", "PATCH", SHOP, {"a": 1}) == await ask.status("bob", "GET", SETTINGS) == 403
    assert await ask.status("analyst", "PATCH", SHOP, {"a": 1}) == await ask.status(
        "analyst", "POST", "/contexts/x"
    )
    assert await ask.status("ann", "PATCH", SHOP) == 400
    assert await ask.status("root", "PATCH", "/contexts/absent?a=1") == 404
    assert world.cluster.driver() is driver


async def test_ad_hoc_unowned_and_predefined_contexts_have_their_own_rules(world):
    ask, contexts = world.first, world.first.service.contexts
    await contexts.insert("once", {}, adhoc=True)
    assert "ends with its only job" in (await ask("root", "PATCH", "/contexts/once?a=1")).text
    await contexts.create("open", {})
    ask.service.store.limits.source = lambda team: {Limit.DRIVER_MEMORY: 2**31}
    assert await ask.status("ann", "PATCH", "/contexts/open?spark.driver.memory=8g") == 403
    await ask.ok("ann", "PATCH", "/contexts/open?a=1")
    contexts.predefined._settings = {"open": {}}
    assert await ask.status("ann", "PATCH", "/contexts/open?a=2") == 403
    assert "contexts.predefined" in (await ask.ok("root", "PATCH", "/contexts/open?a=2"))["warnings"][0]


async def test_the_driver_is_kept_if_no_other_could_start_from_the_checkpoint(world):
    context = await world.first.service.store.latest_context("sales-shop")
    world.cluster.files.remove(f"{context.id}/manifest")
    async with asyncio.timeout(10):
        reply = await world.first("ann", "PATCH", f"{SHOP}?spark.x=1")
    assert (reply.status, "jobserver checkpoint verify" in reply.text) == (409, True)
    assert await world.first.service.store.latest_context("sales-shop") == context


async def test_secrets_are_masked_in_settings_errors_and_the_audit_log(world):
    async def fail(spec, *, warm_up):
        raise ContextInitFailed("Spark rejected hunter2222 and 98765432")

    changes = {"db.password": "hunter2222", "spark.redaction.regex": "p[i]n", "pin": "98765432", "a": None}
    await world.first.ok("ann", "PATCH", SHOP, changes)
    entry = (await world.first.ok("root", "GET", "/audit"))[0]
    assert entry["action"] == "configure context"
    assert entry["detail"] == changes | {"db.password": MASK, "pin": MASK, "a": "(unset)"}
    assert json.dumps(await world.second.ok("amy", "GET", SETTINGS)).count(MASK) == 2
    world.cluster.launcher.start = fail
    reply = await world.second("amy", "PATCH", f"{SHOP}?spark.x=1")
    assert reply.status == 500
    assert f"the settings were not changed: Spark rejected {MASK} and {MASK}" in reply.text


async def test_no_server_has_the_old_jars_in_its_cache_once_a_change_is_acknowledged(world):
    store = world.second.service.store
    await store.put_binary(BinaryRecord("library", BinaryType.JAR, "d" * 64, 1, store.now()))
    cache = ResolvedNameCache(store)
    await cache.read(["library"], "sales-shop")
    await world.first.ok("root", "PATCH", SHOP, {"cp": ["library"]})
    assert cache.guess(["library"], "sales-shop") is None
    assert (await cache.read(["library"], "sales-shop")).context.settings["cp"] == ["library"]
