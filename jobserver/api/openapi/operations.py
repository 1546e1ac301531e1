"""What each route does, reads and answers. `document.py` describes the API with it.

Parameters are those that the handlers read; methods and paths come from `requests/routes.py`.
"""

from __future__ import annotations

from jobserver.api import (
    binaries,
    clients,
    cluster,
    contexts,
    drills,
    history,
    job_views,
    jobs,
    objects,
    saved,
    tokens,
)
from jobserver.api.envelopes import JSON, TEXT
from jobserver.api.openapi import livy, schemas
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import array, posted, ref
from jobserver.api.requests import submissions
from jobserver.api.requests.binary_formats import MEDIA_TYPES
from jobserver.api.requests.routes import Route
from jobserver.model import ResultFormat

PLAIN = TEXT.split(";", maxsplit=1)[0]
ANYTHING = "*/*"
COLUMNS = (ResultFormat.ARROW.media_type, ResultFormat.PARQUET.media_type)


_OK = ref("Success")
_UPLOAD = {name: {"type": "string", "format": "binary"} for name in MEDIA_TYPES}
_BYTES = {"application/octet-stream": {"type": "string", "format": "binary"}}
_THRIFT = {"application/x-thrift": {"type": "string", "format": "binary"}}
_THRIFT_REPLY = tuple(
    Reply(200, "The call's answer, or its error.", form, kind) for kind, form in _THRIFT.items()
)
_NOT_MODIFIED = Reply(304, "The client has this answer already.", headers=("ETag",))
_SAVE_CONFIG = Operation(
    "configs",
    "Saves a configuration for `POST /jobs?config=<name>`.",
    (Reply(201, "Saved.", _OK), Reply(200, "Saved in the place of an older one.", _OK)),
    (408, 413),
    body=posted({"type": "object"}),
)
_SAVE_QUERY = Operation(
    "queries",
    "Saves a query for `POST /jobs?query=<name>`: `sql`, and optionally `args` and `context`.",
    (Reply(201, "Saved.", _OK), Reply(200, "Saved in the place of an older one.", _OK)),
    (408, 413),
    body=posted(ref("QueryToSave")),
)

OPERATIONS: dict[Route, Operation] = {
    Route.LIST_BINARIES: Operation(
        "binaries",
        "The latest upload of each name.",
        (Reply(200, "Uploads by their names.", ref("Binaries")),),
    ),
    Route.GET_BINARY: Operation(
        "binaries",
        "One upload.",
        (Reply(200, "Its latest version.", ref("Binary"), headers=("ETag",)), _NOT_MODIFIED),
        headers=("If-None-Match",),
    ),
    Route.POST_BINARY: Operation(
        "binaries",
        "Uploads code; a name that exists gets a new version, running jobs keep theirs.",
        (Reply(201, "Stored durably.", _OK),),
        (408, 413, 415),
        body=_UPLOAD,
    ),
    Route.POST_JAR: Operation(
        "binaries",
        "Uploads a jar whatever the content type says; the oldest clients' route.",
        (Reply(200, "`OK`", schemas.TEXT, PLAIN),),
        (408, 413),
        body=_BYTES,
    ),
    Route.DELETE_BINARY: Operation(
        "binaries", "Deletes every version of a name.", (Reply(200, "Deleted.", _OK),), (403,)
    ),
    Route.LIST_CONTEXTS: Operation(
        "contexts", "Names of contexts, newest first.", (Reply(200, "Names.", array(schemas.TEXT)),)
    ),
    Route.GET_CONTEXT: Operation(
        "contexts",
        "The most recent context of a name, ended or not.",
        (Reply(200, "The context.", ref("Context")),),
    ),
    Route.POST_CONTEXT: Operation(
        "contexts",
        "Starts a context. Every query parameter is one of its settings; `spark.context-settings` of the body wins. "
        "`spark.proxy.user` names for whom its Spark works, where `access.proxy_users` of the settings allows it.",
        (Reply(200, "It runs.", _OK),),
        (408, 413),
        body=posted(ref("ContextConfiguration")),
        any_query=True,
    ),
    Route.DELETE_CONTEXT: Operation(
        "contexts",
        "Stops a context and its jobs.",
        (
            Reply(200, "Stopped.", _OK),
            Reply(202, "Still stopping; `Location` is where to look.", headers=("Location", "Retry-After")),
        ),
        parameters=(contexts.FORCE, contexts.KEEP),
    ),
    Route.RESET_CONTEXTS: Operation(
        "contexts",
        "Stops every context and starts the configured ones again.",
        (Reply(200, "Done, or with sync=false begun.", _OK),),
        parameters=(contexts.RESET, contexts.SYNC),
    ),
    Route.LIST_OBJECTS: Operation(
        "named objects",
        "Named objects of a running context.",
        (Reply(200, "Objects.", array(ref("NamedObject"))),),
    ),
    Route.GET_OBJECT: Operation(
        "named objects",
        "One named object with its schema.",
        (
            Reply(200, "The object.", ref("NamedObject")),
            Reply(202, "It is being rebuilt.", ref("NamedObject")),
        ),
    ),
    Route.POST_OBJECT: Operation(
        "named objects",
        "Rebuilds a named object, or goes back to an older version.",
        (
            Reply(200, "Done.", {"anyOf": [ref("NamedObject"), _OK]}),
            Reply(202, "The build goes on.", ref("NamedObject")),
        ),
        (409,),
        parameters=(objects.REFRESH, objects.REVERT, objects.TIMEOUT),
    ),
    Route.DELETE_OBJECT: Operation(
        "named objects", "Destroys a named object.", (Reply(200, "Durably gone.", _OK),)
    ),
    Route.LIST_JOBS: Operation(
        "jobs",
        "Jobs, newest first, without their values.",
        (Reply(200, "Jobs; `Link` leads to the next page.", array(ref("Job")), headers=("Link",)),),
        parameters=jobs.LISTING,
    ),
    Route.GET_JOB: Operation(
        "jobs",
        "One job with its value or error; with `wait`, when it ends or the time is over.",
        (
            Reply(
                200,
                "The job. Once it has ended, this answer does not change.",
                ref("Job"),
                headers=("ETag", "Preference-Applied", "X-Truncated"),
            ),
            _NOT_MODIFIED,
        ),
        parameters=(jobs.WAIT,),
        headers=("If-None-Match", "Prefer"),
    ),
    Route.GET_JOB_CONFIG: Operation(
        "jobs", "The posted configuration of a job.", (Reply(200, "The configuration.", {"type": "object"}),)
    ),
    Route.POST_JOB: Operation(
        "jobs",
        "Submits a job. The body is its configuration. The same request with the same Idempotency-Key gets the same job.",
        (
            Reply(
                200,
                "The value or error of a job that was waited for.",
                ref("JobValue"),
                headers=("Preference-Applied", "X-Job-Id", "X-Reused", "X-Truncated"),
                others=COLUMNS,
            ),
            Reply(202, "Accepted, and never lost.", ref("JobStarted"), headers=("Preference-Applied",)),
        ),
        (406, 408, 409, 413, 422),
        parameters=submissions.PARAMETERS,
        headers=("Idempotency-Key", "Prefer"),
        body=posted(ref("JobConfiguration")),
    ),
    Route.DELETE_JOB: Operation(
        "jobs", "Kills a job.", (Reply(200, "Killed; or the error of one that had failed.", ref("Killed")),)
    ),
    Route.DELETE_JOBS: Operation(
        "jobs",
        "Kills every job of a context that has not ended.",
        (Reply(200, "Ids of those that this killed.", ref("KilledJobs")),),
        parameters=(jobs.ALL_OF,),
    ),
    Route.GET_JOB_HISTORY: Operation(
        "jobs",
        "Every state that a job has been in, oldest first.",
        (Reply(200, "Its states.", array(ref("JobMove"))),),
    ),
    Route.GET_PROGRESS: Operation(
        "jobs",
        "How far a job is: what it reports itself, and Spark's stages and tasks.",
        (Reply(200, "Its progress.", ref("JobProgress")),),
    ),
    Route.GET_EVENTS: Operation(
        "jobs",
        "States and progress of a job as server-sent events, until it has ended. After a break a client can go on at any server.",
        (Reply(200, "Events, each with an id.", ref("JobEvent"), job_views.EVENTS),),
        parameters=(job_views.LAST_EVENT_ID,),
        headers=("Last-Event-ID",),
    ),
    Route.GET_LOG: Operation(
        "jobs",
        "What a job wrote to stdout, stderr and its log, also while it runs.",
        (
            Reply(
                200, "The output; its whole size is in `X-Log-Size`.", schemas.TEXT, PLAIN, ("X-Log-Size",)
            ),
            Reply(206, "The range that was asked for.", schemas.TEXT, PLAIN, ("Content-Range",)),
            Reply(416, "The output ends before the range begins.", headers=("Content-Range",)),
        ),
        parameters=(job_views.OFFSET, job_views.LIMIT),
        headers=("Range",),
    ),
    Route.GET_RESULT: Operation(
        "jobs",
        "Only the value of a finished job; a DataFrame in the format that was asked for with the submission.",
        (
            Reply(200, "The value.", schemas.ANY, headers=("X-Truncated",), others=COLUMNS),
            Reply(206, "The range that was asked for.", headers=("Content-Range", "X-Truncated")),
            Reply(416, "The value ends before the range begins.", headers=("Content-Range",)),
        ),
        (406,),
        headers=("Range",),
    ),
    Route.LIST_CLIENTS: Operation(
        "clients",
        "Your sessions of Livy, JDBC and Spark Connect, oldest first; with the permission `*` everybody's.",
        (Reply(200, "Sessions.", array(ref("Client"))),),
        parameters=(clients.LIMIT, clients.SINCE),
    ),
    Route.GET_CLIENT: Operation(
        "clients",
        "One session by its id, with its last `jobs`.",
        (Reply(200, "The session.", ref("Client")),),
    ),
    Route.DELETE_CLIENT: Operation(
        "clients", "Ends a session, its jobs, and a context of its own.", (Reply(200, "Ended.", _OK),)
    ),
    Route.LIST_TOKENS: Operation(
        "tokens",
        "Your tokens, oldest first; with the permission `*` everybody's.",
        (Reply(200, "Tokens, without their texts.", array(ref("Token"))),),
    ),
    Route.POST_TOKEN: Operation(
        "tokens",
        "Makes a token that acts as you, for `Authorization: Bearer <token>`. Its name says what it is for.",
        (Reply(201, "The token; its text is never shown again.", ref("Token")),),
        parameters=(tokens.PERMISSIONS, tokens.EXPIRES),
    ),
    Route.DELETE_TOKEN: Operation(
        "tokens", "Withdraws the token whose id is in the path.", (Reply(200, "Withdrawn.", _OK),)
    ),
    Route.GET_SUBMISSION: Operation(
        "jobs",
        "Who has submitted a job, and its uploads or its statement.",
        (Reply(200, "The submission.", ref("Submission")),),
    ),
    Route.LIST_CONFIGS: Operation(
        "configs",
        "Saved configurations by name, without their bodies.",
        (Reply(200, "Configs; `Link` leads to the next page.", array(ref("Config")), headers=("Link",)),),
        parameters=(saved.CONFIG_LIMIT, saved.AFTER),
    ),
    Route.GET_CONFIG: Operation(
        "configs", "One saved configuration.", (Reply(200, "The configuration.", {"type": "object"}),)
    ),
    Route.PUT_CONFIG: _SAVE_CONFIG,
    Route.POST_CONFIG: _SAVE_CONFIG,
    Route.DELETE_CONFIG: Operation(
        "configs", "Deletes a saved configuration.", (Reply(200, "Deleted.", _OK),)
    ),
    Route.LIST_QUERIES: Operation(
        "queries",
        "Saved queries by name.",
        (Reply(200, "Queries; `Link` leads to the next page.", array(ref("Query")), headers=("Link",)),),
        parameters=(saved.QUERY_LIMIT, saved.AFTER),
    ),
    Route.GET_QUERY: Operation("queries", "One saved query.", (Reply(200, "The query.", ref("Query")),)),
    Route.PUT_QUERY: _SAVE_QUERY,
    Route.POST_QUERY: _SAVE_QUERY,
    Route.DELETE_QUERY: Operation("queries", "Deletes a saved query.", (Reply(200, "Deleted.", _OK),)),
    Route.LIST_OPERATIONS: Operation(
        "server",
        "What operators and clients did to the cluster, newest first.",
        (Reply(200, "Operations.", array(ref("Operation"))),),
        parameters=(history.LIMIT,),
    ),
    Route.TIMELINE: Operation(
        "server",
        "Failovers and moves of contexts, and servers that came and went, newest first.",
        (Reply(200, "The timeline.", array(ref("TimelineEntry"))),),
        parameters=(history.LIMIT, history.SINCE),
    ),
    Route.ME: Operation(
        "server",
        "Who the caller is, and what they may do.",
        (Reply(200, "`name` is null where nobody has to log in.", ref("Me")),),
    ),
    Route.PAGE_PASS: Operation(
        "server",
        "For the page: a pass with which other servers take its requests, in the header `X-Page-Pass`.",
        (Reply(200, "The pass, and the servers that the page can reach.", ref("Pass")),),
    ),
    Route.JDBC: Operation(
        "jobs",
        "One call of a JDBC client to this context, in the protocol of HiveServer2.",
        _THRIFT_REPLY,
        (408, 413),
        body=_THRIFT | _BYTES,
    ),
    Route.JDBC_BY_SETTING: Operation(
        "jobs",
        "One call of a JDBC client that names its context by the setting `spark.jobserver.context`.",
        _THRIFT_REPLY,
        (408, 413),
        body=_THRIFT | _BYTES,
    ),
    **livy.OPERATIONS,
    Route.LIST_DATA: Operation(
        "data", "Paths of data files, as jobs open them.", (Reply(200, "Paths.", array(schemas.TEXT)),)
    ),
    Route.POST_DATA: Operation(
        "data",
        "Uploads a data file. Its name begins with the name in the path.",
        (Reply(200, "Stored durably.", ref("DataFile")),),
        (408, 413, 415),
        body=_BYTES,
    ),
    Route.DELETE_DATA: Operation(
        "data",
        "Deletes a data file by its percent-encoded path.",
        (Reply(200, "`OK`, which is no JSON whatever the content type says.", schemas.ANY),),
    ),
    Route.RESET_DATA: Operation(
        "data",
        "Deletes every data file.",
        (Reply(200, "Done.", _OK),),
        parameters=(binaries.RESET, binaries.SYNC),
    ),
    Route.HEALTH: Operation(
        "server",
        "200 when this server can serve; `degraded` says what does not work. Else 500.",
        (Reply(200, "Well.", ref("Health")),),
    ),
    Route.STATUSZ: Operation(
        "server",
        "The operator's own page: `statusz.html` of the server's working directory.",
        (Reply(200, "HTML.", schemas.TEXT, "text/html"),),
    ),
    Route.METRICZ: Operation(
        "server",
        "Metrics as monitors of existing servers read them.",
        (Reply(200, "JSON, under a text type.", schemas.TEXT, PLAIN),),
    ),
    Route.PROMETHEUS: Operation(
        "server", "Metrics for Prometheus.", (Reply(200, "Its text format.", schemas.TEXT, PLAIN),)
    ),
    Route.CLUSTER: Operation(
        "server",
        "Servers, leader, and who owns which context.",
        (Reply(200, "The cluster.", ref("Cluster")),),
    ),
    Route.SWITCHOVER: Operation(
        "server",
        "Moves a context to another server; answered when it runs there.",
        (Reply(200, "It has moved.", {"type": "object"}),),
        (409,),
        parameters=(cluster.TO, cluster.GRACE, cluster.KEEP_DRIVER),
    ),
    Route.DRAIN: Operation(
        "server",
        "Moves every context of a server away, and drivers off its machine; it gets no new ones.",
        (Reply(202, "Begun; `GET /cluster` shows how far it is.", {"type": "object"}),),
        (409,),
        parameters=(cluster.GRACE, cluster.KEEP_DRIVERS),
    ),
    Route.UNDRAIN: Operation(
        "server",
        "Lets a drained server own contexts again.",
        (Reply(200, "It takes contexts again.", {"type": "object"}),),
        (409,),
    ),
    Route.GET_FAULTS: Operation(
        "drills",
        "What this server can break, whether something is broken, and what it sees of a context. Never forwarded.",
        (Reply(200, "Its faults.", {"type": "object"}),),
        (409,),
        parameters=(drills.CONTEXT,),
    ),
    Route.POST_FAULT: Operation(
        "drills",
        "This server breaks itself, or the driver of a drill. Needs `drills.enabled`. Never forwarded.",
        (Reply(202, "The fault is in the audit, and begins in a moment.", {"type": "object"}),),
        (409,),
        parameters=(drills.FAULT, drills.CONTEXT, drills.SECONDS),
    ),
    Route.LIST_SCORECARDS: Operation(
        "drills",
        "Scorecards of drills, newest first.",
        (Reply(200, "Scorecards.", array(ref("Scorecard"))),),
        parameters=(drills.LIMIT,),
    ),
    Route.GET_SCORECARD: Operation("drills", "One scorecard.", (Reply(200, "It.", ref("Scorecard")),)),
    Route.POST_SCORECARD: Operation(
        "drills",
        "Keeps a scorecard. Needs `drills.enabled`.",
        (Reply(201, "Stored durably.", _OK),),
        (408, 409, 413),
        body={JSON: ref("Scorecard")},
    ),
    Route.OPENAPI: Operation(
        "server", "This description.", (Reply(200, "OpenAPI 3.1.", {"type": "object"}),)
    ),
    Route.PAGE: Operation(
        "server",
        "The page: queries, jobs and the cluster.",
        (Reply(200, "HTML.", schemas.TEXT, "text/html"),),
    ),
    Route.DOCS: Operation(
        "server",
        "Leads to the page of this description.",
        (Reply(302, "Where it is.", headers=("Location",)),),
    ),
}
"""All routes, but for the files of pages."""
