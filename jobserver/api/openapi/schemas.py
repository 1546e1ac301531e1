"""JSON schemas of the API's requests and responses, for OpenAPI 3.1. Pure data.

Responses may have more keys than these, so clients must ignore unknown keys.
"""

from __future__ import annotations

import re
from typing import Any

from jobserver.api.envelopes import JSON
from jobserver.api.requests.names import NAMES
from jobserver.api.requests.parameters import Parameter
from jobserver.api.requests.statements import ARGS, BY_NAME, LIMIT, SQL
from jobserver.api.requests.submissions import CHOICES, CONTEXT, FLAGS, MAIN_CLASS, NUMBERS
from jobserver.model import BinaryType, ContextState, JobState, timeline
from jobserver.model.contexts.settings import SETTINGS, Setting
from jobserver.model.derived import DerivedKind
from jobserver.model.drills import Verdict
from jobserver.model.stream_problems import COUNTS

Schema = dict[str, Any]

TEXT: Schema = {"type": "string"}
NUMBER: Schema = {"type": "number"}
WHOLE: Schema = {"type": "integer"}
ANY: Schema = {}
BYTES: Schema = {"type": "string", "format": "binary"}
PLAIN_TEXT = "text/plain"


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def array(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def record(needed: dict[str, Schema], **more: Schema) -> Schema:
    """Returns the schema of an object. The first argument holds the required keys, and keyword arguments add optional keys."""
    return {"type": "object", "required": list(needed), "properties": {**needed, **more}}


def _setting(setting: Setting) -> Schema:
    text = re.sub(r"\[(.+?)\]\(.+?\)", r"\1", setting.description)  # strip the manual's relative links
    default = f" Default: {setting.default}." if setting.default else ""
    items = {"items": TEXT} if "array" in setting.type.json else {}
    return {
        "type": list(setting.type.json),
        **items,
        "description": f"{text} Value: {setting.type.form}.{default}",
    }


def nullable(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


SUCCESS = ref("Success")
_BINARY: dict[str, Schema] = {
    "binary-type": {"type": "string", "enum": [kind.value for kind in BinaryType]},
    "upload-time": {"type": "string", "format": "date-time"},
}
_JOB: dict[str, Schema] = {
    "jobId": TEXT,
    "startTime": {"type": "string", "format": "date-time"},
    "classPath": TEXT,
    "context": TEXT,
    "contextId": TEXT,
    "duration": {"type": "string", "examples": ["6.341 secs", "Job not done yet"]},
    "status": {"type": "string", "enum": ["STARTED", *(state.value for state in JobState)]},
}

SCHEMAS: dict[str, Schema] = {
    "Error": {
        "description": "An error, described either by a message or by an exception with its message, class and stack trace.",
        **record(
            {"status": TEXT, "result": {"anyOf": [TEXT, ref("Exception")]}},
            jobId={
                "type": "string",
                "description": "ID of the job, which is still running although the request timed out.",
            },
            detail={
                "type": "string",
                "description": "Describes the contents of the jars if a class was not found.",
            },
        ),
    },
    "Exception": record(
        {"message": nullable(TEXT), "errorClass": TEXT, "stack": TEXT},
        sparkErrorClass=TEXT,
        sqlState=TEXT,
        position=record({"line": WHOLE, "column": WHOLE}),
    ),
    "Success": record({"status": {"const": "SUCCESS"}}, result=TEXT),
    "Health": record({"status": {"const": "SUCCESS"}}, degraded=array(TEXT)),
    "Binary": record({"app-name": TEXT, **_BINARY}),
    "Binaries": {"type": "object", "additionalProperties": record(_BINARY)},
    "Context": record(
        {
            "id": TEXT,
            "name": TEXT,
            "startTime": {"type": "string", "format": "date-time"},
            "endTime": {
                "type": "string",
                "description": "The end time, or `Empty` if the context has not ended.",
            },
            "state": {"type": "string", "enum": [state.value for state in ContextState]},
        },
        applicationId=TEXT,
        url={**TEXT, "description": "The URL of the Spark UI, if it is enabled and the context is awake."},
        sparkUi={"type": "boolean", "description": "Whether `url` is present."},
        asleep={
            "type": "boolean",
            "description": "Whether the context is asleep: it is RUNNING without a driver, and a job wakes it.",
        },
        keptAwakeBy={
            **array(TEXT),
            "description": "Reasons why the context is awake although its `idle-timeout` has expired.",
        },
        epoch=WHOLE,
        owner={
            **nullable(TEXT),
            "description": "The server that owns the context in this epoch, or null while the owner is changing.",
        },
        standbys=array(ref("Standby")),
        lastFailover=nullable(record({"at": TEXT, "kind": TEXT, "seconds": NUMBER}, damage=array(TEXT))),
        domain={**TEXT, "description": "The isolation domain, present only if the context is in one."},
        trouble={
            **TEXT,
            "description": "Troubleshooting advice, present only while the context has no executors.",
        },
        data=nullable(
            record(
                {
                    "objects": WHOLE,
                    "damaged": array(TEXT),
                    "behind": record({"objects": WHOLE, "seconds": NUMBER}),
                    "warming": record({"done": WHOLE, "of": WHOLE}),
                },
                answers=nullable(record({"reused": WHOLE, "kept": WHOLE, "bytes": WHOLE})),
                accelerator=nullable(ref("Accelerator")),
            )
        ),
    ),
    "Standby": record(
        {"server": TEXT, "mode": {"enum": ["hot", "warm", "cold"]}},
        replica={
            **record({"lag": NUMBER, "queries": WHOLE, "share": NUMBER}),
            "description": "Present if the standby is a replica. `lag` is the age in seconds of the oldest commit that it has "
            "not read. It answered `queries` in the last minute, the fraction `share` of the context's read-only queries.",
        },
    ),
    "Accelerator": {
        "description": "The query accelerator of a context's driver. The query counts restart with each driver.",
        **record(
            {
                "state": {"enum": ["idle", "starting", "running", "disabled"]},
                "reason": {**nullable(TEXT), "description": "Why the accelerator is disabled."},
                "accelerated": WHOLE,
                "spark": WHOLE,
                "tables": {**WHOLE, "description": "Number of loaded versions of tables."},
                "bytes": {**WHOLE, "description": "Memory used by the loaded versions."},
            },
            diskBytes={**WHOLE, "description": "Local disk space used by the loaded versions."},
            repeated={**WHOLE, "description": "How many of the accelerated queries skipped Spark's planner."},
        ),
    },
    "Engine": {
        "description": "How many of a job's queries on named DataFrames and lake tables ran on the accelerator and on Spark. "
        "Absent until the job has ended, and if it ran no such query.",
        **record(
            {"name": {"enum": ["duckdb", "spark", "mixed"]}, "accelerated": WHOLE, "spark": WHOLE},
            mixed={
                **WHOLE,
                "description": "Queries that ran partly on each engine. Both counts include them.",
            },
            reasons={**array(TEXT), "description": "Why queries were not accelerated. Lists omit them."},
        ),
    },
    "AffectedRows": {
        "description": "The rows that a SQL statement has written to a stored table or a named DataFrame. Absent if unknown.",
        **record(
            {
                "inserted": WHOLE,
                "updated": WHOLE,
                "total": {
                    **WHOLE,
                    "description": "The update count. It omits the rows that an overwrite has deleted.",
                },
            },
            deleted={
                **WHOLE,
                "description": "Absent if an overwrite has replaced rows that were never counted.",
            },
        ),
    },
    "NamedObject": record(
        {"name": TEXT, "kind": TEXT, "version": TEXT},
        changed_at={
            **nullable({"type": "string", "format": "date-time"}),
            "description": "When the object's data last changed. It is unknown for versions that 0.2.0 or earlier wrote.",
        },
        age_seconds={**NUMBER, "description": "Time since `changed_at`, if that is known."},
        is_table={
            "type": "boolean",
            "description": "True if SQL has created the table or moved it to a schema.",
        },
        table_schema={
            **TEXT,
            "description": "A table's schema. Outside `default`, the name is `SCHEMA.TABLE`.",
        },
        derived={
            **record(
                {
                    "kind": {"enum": [kind.value for kind in DerivedKind]},
                    "mode": TEXT,
                    "comment": nullable(TEXT),
                },
                definition=TEXT,
                sources=array(TEXT),
                reason={**TEXT, "description": "Why this mode applies."},
                schedule=nullable(TEXT),
                properties={"type": "object", "additionalProperties": TEXT},
                error=nullable(TEXT),
                **dict.fromkeys(COUNTS, WHOLE),
                unread_bytes=nullable(WHOLE),
                problems=nullable(TEXT),
            ),
            "description": "Describes a materialized view or a streaming table. The optional keys need the permission "
            "`jobs:start` and the access level `run`.",
        },
    ),
    "Job": record(
        _JOB,
        result={"description": "The result of a finished job, or the error of a failed job."},
        user={**TEXT, "description": "The user who submitted the job. It is omitted without authentication."},
        reused={
            "const": True,
            "description": "The result came from the result cache, and Spark did not run the query.",
        },
        engine=ref("Engine"),
        affectedRows=ref("AffectedRows"),
        replica={
            **TEXT,
            "description": "The server whose replica runs or has answered the query.",
        },
        waitingFor={
            **record({"reason": TEXT, "message": TEXT}),
            "description": "Why the job has not started, or why its tasks cannot run. Lists omit it.",
        },
        returnedAttempts={**array(WHOLE), "description": "Attempts that do not count against `maxAttempts`."},
        warnings={
            **array(TEXT),
            "description": "Warnings of a job that has ended, such as Spark settings that had no effect. Lists omit them.",
        },
    ),
    "JobStarted": record(_JOB),
    "JobValue": {
        "description": "The result of a finished job, or the status and error of a failed job.",
        **record(
            {"jobId": TEXT},
            status=TEXT,
            result=ANY,
            engine=ref("Engine"),
            replica=TEXT,
            warnings=array(TEXT),
            affectedRows=ref("AffectedRows"),
        ),
    },
    "Killed": record({"status": {"enum": ["KILLED", "ERROR"]}}, ERROR=ref("Exception")),
    "KilledJobs": record({"status": {"const": "KILLED"}, "jobs": array(TEXT)}),
    "JobMove": record(
        {
            "attempt": WHOLE,
            "state": {"type": "string", "enum": [state.value for state in JobState]},
            "at": {"type": "string", "format": "date-time"},
            "server": TEXT,
            "epoch": nullable(WHOLE),
            "reason": nullable(TEXT),
        }
    ),
    "JobEvent": {
        "description": "A server-sent event. `data` contains a state or a progress report as JSON.",
        **record({"id": TEXT, "event": {"enum": ["state", "progress"]}, "data": TEXT}),
    },
    "Query": record(
        {
            "name": TEXT,
            "sql": TEXT,
            "args": {"type": "object"},
            "context": nullable(TEXT),
            "principal": TEXT,
            "createdAt": {"type": "string", "format": "date-time"},
            "changedAt": {"type": "string", "format": "date-time"},
        }
    ),
    "JobProgress": record(
        {
            "jobId": TEXT,
            "status": {"type": "string", "enum": [state.value for state in JobState]},
            "attempt": WHOLE,
            "fraction": nullable({"type": "number", "minimum": 0, "maximum": 1}),
            "message": TEXT,
            "sparkJobs": ref("Counts"),
            "stages": ref("Counts"),
            "tasks": ref("Counts"),
            "activeStages": array(record({"id": WHOLE, "name": TEXT, "tasks": ref("Counts")})),
        }
    ),
    "Counts": record({"total": WHOLE, "done": WHOLE, "active": WHOLE, "failed": WHOLE}),
    "Client": record(
        {
            **dict.fromkeys(("id", "dialect", "user", "context", "createdAt", "usedAt"), TEXT),
            **dict.fromkeys(("name", "endedAt", "reason"), nullable(TEXT)),
            "ownsContext": {"type": "boolean"},
            "unfinishedJobs": WHOLE,
        },
        jobs=array(TEXT),
    ),
    "Token": record(
        {
            "id": TEXT,
            "name": TEXT,
            "user": TEXT,
            "permissions": array(TEXT),
            "createdAt": {"type": "string", "format": "date-time"},
            "expiresAt": {"type": "string", "format": "date-time"},
            "expired": {"type": "boolean"},
        },
        token=TEXT,
    ),
    "Config": record(
        {
            "name": TEXT,
            "principal": TEXT,
            "createdAt": {"type": "string", "format": "date-time"},
            "changedAt": {"type": "string", "format": "date-time"},
        }
    ),
    "Operation": record(
        {
            "at": {"type": "string", "format": "date-time"},
            "principal": TEXT,
            "action": TEXT,
            "target": TEXT,
            "detail": {"type": "object"},
            "server": TEXT,
        }
    ),
    "TimelineEntry": record(
        {
            "at": {"type": "string", "format": "date-time"},
            "kind": {"type": "string", "enum": [kind.value for kind in timeline.Kind]},
            "server": {
                **TEXT,
                "description": "The server that joined or left, or the new owner of the context.",
            },
        },
        context=TEXT,
        contextId=TEXT,
        **{"from": nullable(TEXT)},
        how=TEXT,
        why=TEXT,
        seconds=NUMBER,
        steps={"type": "object", "additionalProperties": NUMBER},
        damage=array(TEXT),
        suspects={
            **array(TEXT),
            "description": "The IDs of the jobs that were running when the driver died.",
        },
        hiddenSuspects={**WHOLE, "description": "The number of such jobs that belong to other teams."},
        culprit={
            **nullable(TEXT),
            "description": "The job that killed the driver, or null if it is another team's.",
        },
    ),
    "Submission": record(
        {"principal": TEXT, "pool": TEXT, "onFailover": TEXT},
        cp=array(TEXT),
        sql=TEXT,
        args=ARGS,
        session=TEXT,
        team=TEXT,
    ),
    "Me": record(
        {"name": nullable(TEXT), "permissions": array(TEXT)},
        team=TEXT,
        teams=array(TEXT),
        administrator={"type": "boolean"},
    ),
    "Pass": record({"pass": TEXT, "servers": array(TEXT)}),
    "DataFile": record({"result": record({"filename": TEXT})}),
    "Cluster": record(
        {
            "servers": {
                **array({"type": "object"}),
                "description": "The servers of the cluster. `state` is `drained` when a draining server owns no context and "
                "none of the drivers that it is responsible for remain on its machine. `leaving` lists the "
                "contexts that the drain is still waiting for. `kept_drivers` lists the contexts whose drivers "
                "remain because the drain request specified to keep them. `unreachable` lists the servers and "
                "drivers that the server cannot connect to, each with `kind`, `name`, `address`, `why`, `via` "
                "and a summary in `text`. `warm_for` lists the contexts with their own Spark settings for which "
                "the server has a warm driver. `load` has `cpus`, `load_average`, `memory_limit`, and the `memory_used`, "
                "`jobs_running` and `jobs_waiting` of its contexts; it is null if the server did not report it. "
                "`zone` is the server's `server.zone`, or null.",
            },
            "leader": nullable(TEXT),
            "gone": {
                **array(record({"id": TEXT, "url": TEXT, "state": TEXT, "since": TEXT})),
                "description": "Servers that were `stopped` or `lost` in the last three days and have not rejoined.",
            },
            "contexts": {
                **array(record({}, standbys=array(ref("Standby")))),
                "description": "The contexts of the cluster. `owner` is the server that owns a context in the given `epoch`, "
                "or null while the owner is changing. `trouble` contains a message while the context has no "
                "executors.",
            },
        }
    ),
}


def posted(schema: Schema) -> dict[str, Schema]:
    """The schemas of a request body by content type: JSON, or the same content in HOCON."""
    return {
        JSON: schema,
        PLAIN_TEXT: {"type": "string", "description": "The same content in HOCON format."},
    }


def _described(parameter: Parameter) -> Schema:
    return {**parameter.schema(), "description": parameter.meaning}


_OF_JOBS: dict[str, Parameter] = {**NUMBERS, **FLAGS, **CHOICES}
_ALL_JOBS: dict[str, Schema] = {
    "jobserver": {
        "description": "Execution options of the job. Query parameters take precedence.",
        **record({}, **{key: _described(parameter) for key, parameter in _OF_JOBS.items()}),
    },
    "spark": ref("SparkBlock"),
}
BODIES: dict[str, Schema] = {
    "JobConfiguration": {
        "description": "The configuration that is passed to the job.",
        "anyOf": [ref("CodeConfiguration"), ref("SqlConfiguration")],
    },
    "CodeConfiguration": {
        "description": "Configuration of a job that runs uploaded code. `cp` and `mainClass` can also be query parameters.",
        **record(
            {},
            cp=NAMES,
            mainClass=_described(MAIN_CLASS),
            arguments={"description": "Arguments of a script, as a list of strings."},
            **{"dependent-jar-uris": NAMES},
            **_ALL_JOBS,
        ),
    },
    "SqlConfiguration": {
        "description": "Configuration of a job that runs a single SQL statement.",
        **record(
            {"sql": _described(SQL)},
            args=ARGS,
            limit=_described(LIMIT),
            context=_described(CONTEXT),
            **_ALL_JOBS,
        ),
    },
    "ContextConfiguration": {
        "description": "Context settings, either at the top level or in `spark.context-settings`, which takes precedence.",
        **record({}, spark=ref("SparkBlock")),
    },
    "ContextSettings": {
        "description": "Settings for the context that the request creates, either explicitly or for a single job.",
        **record(
            {}, **{key: _setting(one) for one in SETTINGS.values() for key in (one.key, one.alias) if key}
        ),
    },
    "Verdict": {"type": "string", "enum": [verdict.value for verdict in Verdict]},
    "Score": record(
        {
            **dict.fromkeys(("name", "promise", "broken"), TEXT),
            **dict.fromkeys(("round", "requests", "failed_requests", "repeated_requests"), WHOLE),
            **dict.fromkeys(("seconds", "longest_wait"), NUMBER),
            **dict.fromkeys(("data", "verdict"), ref("Verdict")),
            "checks": array(record({"name": TEXT, "verdict": ref("Verdict"), "evidence": TEXT})),
        }
    ),
    "Scorecard": record(
        {
            **dict.fromkeys(("id", "began", "version"), TEXT),
            "seconds": NUMBER,
            "seed": WHOLE,
            "verdict": ref("Verdict"),
            "skipped": {"type": "object", "additionalProperties": TEXT},
            "drills": array(ref("Score")),
        }
    ),
    "SparkBlock": record({}, **{"context-settings": ref("ContextSettings")}),
    "QueryToSave": record(
        {"sql": _described(SQL)},
        args={**BY_NAME, "description": "Default values for the parameters that a submission omits."},
        context={
            **nullable({"type": "string"}),
            "description": "The context in which the query runs, unless the submission specifies one.",
        },
    ),
}
