"""Only statements that Spark lacks get the refusals for transactions and clones."""

from jobserver.model.sql.unsupported import clone_in, is_transaction


def test_scripts_are_not_transactions():
    assert all(
        map(is_transaction, ["BEGIN;", "begin work", "/**/ rollback", "l: begin atomic select 1; end"])
    )
    assert not any(map(is_transaction, ["begin select 1; end", "commit: begin end", "select 1 as commit"]))


def test_a_table_may_be_named_clone():
    assert clone_in("create table if not exists s.`a b` deep clone t") == "deep clone"
    assert not any(map(clone_in, ["create table clone as select 1", "create table t like clone"]))
