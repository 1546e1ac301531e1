"""Several Livy sessions of one context keep their own names through a planned move and through sleep."""

from tests.clients.cluster import PASSWORD, PATIENCE

OPEN = """
from livy import LivySession
sessions = [LivySession.create(url, ("ann", password), spark_conf={"spark.jobserver.context": context}) for _ in range(3)]
for n, session in enumerate(sessions):
    session.wait()
    session.run(f"n = {n}; spark.range(n).createTempView('mine')")
session.run("spark.range(10).write.saveAsTable('ours')")
None
"""
NEXT = """[session.run("n += 10; print(n, spark.sql('select * from mine, ours').count())").text for session in sessions]"""


def test_sessions_keep_their_names_through_a_move_and_sleep(live, balancer, client):
    context, python = live.context(**{"idle-timeout": "5s"}), client("notebooks")
    python.run(OPEN, url=balancer.url, password=PASSWORD, context=context)
    moved = live.ask("POST", f"/contexts/{context}/switchover")
    assert moved.status == 200, str(moved)
    assert python.run(NEXT) == ["10 0", "11 10", "12 20"]

    live.eventually(lambda: live.get(f"/contexts/{context}"), lambda seen: seen["asleep"], PATIENCE)
    assert python.run(NEXT) == ["20 0", "21 10", "22 20"]
    python.run("for session in sessions: session.close()")
    assert live.ask("DELETE", f"/contexts/{context}").status in (200, 202)
