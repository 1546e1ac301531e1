"""Two domains, each with a Unix user and a Kerberos principal. It needs what `make isolation` needs."""

from __future__ import annotations

import asyncio
from pathlib import Path
from subprocess import CalledProcessError
from typing import Any

import pytest

from checkpoint.stores.access import Keytab
from checkpoint.stores.kerberos import Login
from jobserver.client import Work
from jobserver.jars.locations import spark_jars
from jobserver.local.hdfs import site_xml
from jobserver.local.processes import end_all, session_of
from jobserver.yarn.resource_manager import ResourceManager, YarnError
from tests.hadoop import domains
from tests.hadoop.cluster import PRINCIPAL, USER, SecureHadoop
from tests.hadoop.domains import keytab_of
from tests.isolation import cluster as clusters
from tests.isolation import users as unix_users
from tests.isolation.stores import PATIENT, TIMEOUT, Team, check_no_gaps, client_of

STORE = f"/user/{USER}/isolated/default"
DENIED = ("Permission denied",)


class HadoopWithAcls(SecureHadoop):
    """Nobody may impersonate, and only an application's own ACL says who may kill it."""

    def _core_site(self) -> dict[str, Any]:
        return {key: value for key, value in super()._core_site().items() if "proxyuser" not in key}

    def _yarn_site(self) -> dict[str, Any]:
        return {**super()._yarn_site(), "yarn.acl.enable": "true", "yarn.admin.acl": "hadoop"}

    def _configure(self) -> None:
        super()._configure()
        queues = {
            "root.queues": "default",
            "root.default.capacity": "100",
            "root.acl_administer_queue": "hadoop",
        }
        queues["maximum-am-resource-percent"] = "1"
        site = site_xml({f"yarn.scheduler.capacity.{key}": value for key, value in queues.items()})
        (self.conf / "capacity-scheduler.xml").write_text(site)


@pytest.fixture(scope="module")
def users():
    if why := unix_users.obstacle():
        pytest.skip(why)
    with unix_users.created() as made:
        yield made


@pytest.fixture(scope="module")
def hadoop(users):
    """Has the principals and the ACLs of docs/operations/kerberos.md, and the file `data/known` in each store."""
    with HadoopWithAcls(users.folder / "hadoop", yarn=True) as running:
        domains.add_principals(running, users)
        domains.make_store(running, users, "isolated")
        for store in ("", "/domain.sales", "/domain.risk"):
            running.webhdfs("PUT", f"{STORE}{store}/data/known", "op=CREATE")
        yield running


@pytest.fixture(scope="module")
def cluster(users, hadoop):
    sections = {**domains.settings(hadoop, users, "isolated"), **PATIENT}
    with pytest.MonkeyPatch.context() as patch:
        for name, value in hadoop.environment.items():
            patch.setenv(name, value)
        with clusters.running(users, servers=1, **sections) as started:
            yield started


def test_a_team_works_in_its_store_and_is_refused_everywhere_else(
    users, hadoop, cluster, tmp_path: Path
) -> None:
    def names(folder: str) -> list[str]:
        try:
            listing = hadoop.webhdfs("GET", f"{STORE}/domain.sales/{folder}", "op=LISTSTATUS")
        except CalledProcessError as error:
            if "error: 404" in error.stderr:  # the cleanup may remove the folder at any time
                return []
            raise
        return [one["pathSuffix"] for one in listing["FileStatuses"]["FileStatus"]]

    admin, sales = clusters.As(cluster), Team(client_of(cluster, "sales"), "sales", tmp_path)
    sales.check_data_survives(lambda: end_all(session_of(admin.driver("sales")), grace=0))

    sales.check_allowed("default/domain.sales", "data/known")
    sales.check_refused("default/domain.risk", "data/known", DENIED)
    sales.check_refused("default", "data/known", DENIED)
    files = [
        cluster.layout.secret,
        cluster.layout.tls / "key.pem",
        hadoop.keytab,
        keytab_of(users, "risk").file,
    ]
    assert all(DENIED[0] in why for why in sales.run("open_files", files=list(map(str, files))).values())
    sales.check_lacks(
        [PRINCIPAL, str(hadoop.keytab), "jobs.cache", cluster.layout.secret.read_text().strip()]
    )

    check_no_gaps(cluster)

    # The server removes what the domain's principal has written.
    folder = admin.seen("sales")["id"]
    assert {"objects", "warehouse", "streaming"} <= set(names(folder))
    sales.client.delete_context("sales", purge=True)
    admin.eventually(
        lambda: {"objects", "warehouse", "streaming"} & set(names(folder)),
        lambda left: not left,
        180,
    )


def test_a_yarn_application_belongs_to_its_domain_and_only_servers_can_also_kill_it(
    users, hadoop, cluster
) -> None:
    def yarn_as(keytab: Keytab) -> ResourceManager:
        return ResourceManager(
            lambda: [hadoop.yarn_url], "unused", lambda host: Login(keytab).begin(host).token
        )

    client = client_of(cluster, "risk")
    settings = {
        "spark.master": "yarn",
        "spark.yarn.jars": f"local:{spark_jars()}/*",
        "spark.executor.instances": 1,
    }
    client.create_context("on-yarn", settings)
    for sql in ("create table kept using parquet as select id from range(7)", "select sum(id) from kept"):
        job = client.run(Work(sql=sql, context="on-yarn", accelerate=False), seconds=TIMEOUT)
        assert job.status == "FINISHED", job.error
    assert job.value["rows"] == [[21]]

    servers = yarn_as(Keytab(PRINCIPAL, hadoop.keytab))
    [application] = asyncio.run(servers.unfinished(""))
    assert application.user == "js-risk"
    with pytest.raises(YarnError, match="403"):
        asyncio.run(yarn_as(keytab_of(users, "sales")).kill(application))
    asyncio.run(servers.kill(application))
    state = f"{hadoop.yarn_url}/ws/v1/cluster/apps/{application.id}/state"
    clusters.As(cluster).eventually(lambda: hadoop.request("GET", state)["state"], "KILLED".__eq__)
