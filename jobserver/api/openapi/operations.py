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
from jobserver.api.openapi import schemas
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import array, posted, ref
from jobserver.api.requests import submissions
from jobserver.api.requests.binary_formats import MEDIA_TYPES
from jobserver.api.requests.routes import Route
from jobserver.model import ResultFormat
from jobserver.protocols.livy import openapi

PLAIN = TEXT.split(";", maxsplit=1)[0]
ANYTHING = "*/*"
COLUMNS = (ResultFormat.ARROW.media_type, ResultFormat.PARQUET.media_type)


_OK = ref("Success")
_UPLOAD = {name: {"type": "string", "format": "binary"} for name in MEDIA_TYPES}
_BYTES = {"application/octet-stream": {"type": "string", "format": "binary"}}
_THRIFT = {"application/x-thrift": {"type": "string", "format": "binary"}}
_THRIFT_REPLY = tuple(
    Reply(200, "The result or error of the call.", form, kind) for kind, form in _THRIFT.items()
)
_NOT_MODIFIED = Reply(304, "The client's cached response is still valid.", headers=("ETag",))
_SAVE_CONFIG = Operation(
    "configs",
    "Saves a job configuration for use with `POST /jobs?config=<name>`.",
    (Reply(201, "The entry was created.", _OK), Reply(200, "An existing entry was replaced.", _OK)),
    (408, 413),
    body=posted({"type": "object"}),
)
_SAVE_QUERY = Operation(
    "queries",
    "Saves a query for use with `POST /jobs?query=<name>`. The body contains `sql`, and optionally "
    "`args` and `context`.",
    (Reply(201, "The entry was created.", _OK), Reply(200, "An existing entry was replaced.", _OK)),
    (408, 413),
    body=posted(ref("QueryToSave")),
)

OPERATIONS: dict[Route, Operation] = {
    Route.LIST_BINARIES: Operation(
        "binaries",
        "Lists the latest version of each binary.",
        (Reply(200, "The binaries, keyed by name.", ref("Binaries")),),
    ),
    Route.GET_BINARY: Operation(
        "binaries",
        "Returns the metadata of a binary.",
        (Reply(200, "The latest version of the binary.", ref("Binary"), headers=("ETag",)), _NOT_MODIFIED),
        headers=("If-None-Match",),
    ),
    Route.POST_BINARY: Operation(
        "binaries",
        "Uploads a binary. If the name exists, a new version is created, and running jobs keep their version.",
        (Reply(201, "The data was stored durably.", _OK),),
        (408, 413, 415),
        body=_UPLOAD,
    ),
    Route.POST_JAR: Operation(
        "binaries",
        "Uploads a jar regardless of the content type. This endpoint exists for legacy clients.",
        (Reply(200, "The text `OK`.", schemas.TEXT, PLAIN),),
        (408, 413),
        body=_BYTES,
    ),
    Route.DELETE_BINARY: Operation(
        "binaries",
        "Deletes all versions of a binary.",
        (Reply(200, "The resource was deleted.", _OK),),
        (403,),
    ),
    Route.LIST_CONTEXTS: Operation(
        "contexts",
        "Lists the names of contexts, newest first.",
        (Reply(200, "The context names.", array(schemas.TEXT)),),
    ),
    Route.GET_CONTEXT: Operation(
        "contexts",
        "Returns the most recent context with this name, even if it has ended.",
        (Reply(200, "The context.", ref("Context")),),
    ),
    Route.POST_CONTEXT: Operation(
        "contexts",
        "Creates a context. Each query parameter is a context setting, and `spark.context-settings` in "
        "the body takes precedence. `spark.proxy.user` specifies the user to impersonate, if the "
        "`access.proxy_users` setting allows it.",
        (Reply(200, "The context is running.", _OK),),
        (408, 413),
        body=posted(ref("ContextConfiguration")),
        any_query=True,
    ),
    Route.DELETE_CONTEXT: Operation(
        "contexts",
        "Stops a context and its jobs.",
        (
            Reply(200, "The context has stopped.", _OK),
            Reply(
                202,
                "The context is still stopping. Poll the URL in `Location`.",
                headers=("Location", "Retry-After"),
            ),
        ),
        parameters=(contexts.FORCE, contexts.KEEP),
    ),
    Route.RESET_CONTEXTS: Operation(
        "contexts",
        "Stops all contexts and restarts the predefined ones.",
        (Reply(200, "The reset is complete or, with `sync=false`, has started.", _OK),),
        parameters=(contexts.RESET, contexts.SYNC),
    ),
    Route.LIST_OBJECTS: Operation(
        "named objects",
        "Lists the named objects of a running context.",
        (Reply(200, "The named objects.", array(ref("NamedObject"))),),
    ),
    Route.GET_OBJECT: Operation(
        "named objects",
        "Returns a named object and its schema.",
        (
            Reply(200, "The named object.", ref("NamedObject")),
            Reply(202, "The object is being rebuilt.", ref("NamedObject")),
        ),
    ),
    Route.POST_OBJECT: Operation(
        "named objects",
        "Rebuilds a named object or reverts it to an earlier version.",
        (
            Reply(200, "The operation is complete.", {"anyOf": [ref("NamedObject"), _OK]}),
            Reply(202, "The build is still running.", ref("NamedObject")),
        ),
        (409,),
        parameters=(objects.REFRESH, objects.REVERT, objects.TIMEOUT),
    ),
    Route.DELETE_OBJECT: Operation(
        "named objects", "Deletes a named object.", (Reply(200, "The object was deleted durably.", _OK),)
    ),
    Route.LIST_JOBS: Operation(
        "jobs",
        "Lists jobs without their results, newest first.",
        (
            Reply(
                200,
                "A page of jobs. The `Link` header points to the next page.",
                array(ref("Job")),
                headers=("Link",),
            ),
        ),
        parameters=jobs.LISTING,
    ),
    Route.GET_JOB: Operation(
        "jobs",
        "Returns a job with its result or error. With `wait`, the server responds when the job ends or "
        "the wait times out.",
        (
            Reply(
                200,
                "The job. After the job has ended, this response no longer changes.",
                ref("Job"),
                headers=("ETag", "Preference-Applied", "X-Truncated"),
            ),
            _NOT_MODIFIED,
        ),
        parameters=(jobs.WAIT,),
        headers=("If-None-Match", "Prefer"),
    ),
    Route.GET_JOB_CONFIG: Operation(
        "jobs",
        "Returns the configuration that was submitted with a job.",
        (Reply(200, "The configuration.", {"type": "object"}),),
    ),
    Route.POST_JOB: Operation(
        "jobs",
        "Submits a job. The body is the job configuration. Repeating the request with the same "
        "`Idempotency-Key` returns the same job.",
        (
            Reply(
                200,
                "The result or error of the job, if the request waited for it.",
                ref("JobValue"),
                headers=("Preference-Applied", "X-Job-Id", "X-Reused", "X-Truncated"),
                others=COLUMNS,
            ),
            Reply(
                202,
                "The job was accepted and will not be lost in a failure.",
                ref("JobStarted"),
                headers=("Preference-Applied",),
            ),
        ),
        (406, 408, 409, 413, 422),
        parameters=submissions.PARAMETERS,
        headers=("Idempotency-Key", "Prefer"),
        body=posted(ref("JobConfiguration")),
    ),
    Route.DELETE_JOB: Operation(
        "jobs",
        "Kills a job.",
        (
            Reply(
                200,
                "The job was killed. If it had already failed, the response contains its error.",
                ref("Killed"),
            ),
        ),
    ),
    Route.DELETE_JOBS: Operation(
        "jobs",
        "Kills all unfinished jobs of a context.",
        (Reply(200, "The IDs of the jobs that this request killed.", ref("KilledJobs")),),
        parameters=(jobs.ALL_OF,),
    ),
    Route.GET_JOB_HISTORY: Operation(
        "jobs",
        "Returns the state history of a job, oldest first.",
        (Reply(200, "The states of the job.", array(ref("JobMove"))),),
    ),
    Route.GET_PROGRESS: Operation(
        "jobs",
        "Returns the progress that a job reports, and the progress of its Spark stages and tasks.",
        (Reply(200, "The progress of the job.", ref("JobProgress")),),
    ),
    Route.GET_EVENTS: Operation(
        "jobs",
        "Streams the states and progress of a job as server-sent events until the job ends. After a "
        "disconnect, the client can resume the stream on any server.",
        (Reply(200, "A stream of events, each with an ID.", ref("JobEvent"), job_views.EVENTS),),
        parameters=(job_views.LAST_EVENT_ID,),
        headers=("Last-Event-ID",),
    ),
    Route.GET_LOG: Operation(
        "jobs",
        "Returns the stdout, stderr and log output of a job. The output is also available while the job runs.",
        (
            Reply(
                200,
                "The output. The `X-Log-Size` header contains its total size.",
                schemas.TEXT,
                PLAIN,
                ("X-Log-Size",),
            ),
            Reply(206, "The requested byte range.", schemas.TEXT, PLAIN, ("Content-Range",)),
            Reply(416, "The range starts after the end of the output.", headers=("Content-Range",)),
        ),
        parameters=(job_views.OFFSET, job_views.LIMIT),
        headers=("Range",),
    ),
    Route.GET_RESULT: Operation(
        "jobs",
        "Returns only the result of a finished job. A DataFrame is returned in the format that was "
        "requested at submission.",
        (
            Reply(200, "The result.", schemas.ANY, headers=("X-Truncated",), others=COLUMNS),
            Reply(206, "The requested byte range.", headers=("Content-Range", "X-Truncated")),
            Reply(416, "The range starts after the end of the result.", headers=("Content-Range",)),
        ),
        (406,),
        headers=("Range",),
    ),
    Route.LIST_CLIENTS: Operation(
        "clients",
        "Lists your Livy, JDBC and Spark Connect sessions, oldest first. Users with the `*` permission "
        "see the sessions of all users.",
        (Reply(200, "The sessions.", array(ref("Client"))),),
        parameters=(clients.LIMIT, clients.SINCE),
    ),
    Route.GET_CLIENT: Operation(
        "clients",
        "Returns a session by its ID, with its most recent jobs in `jobs`.",
        (Reply(200, "The session.", ref("Client")),),
    ),
    Route.DELETE_CLIENT: Operation(
        "clients",
        "Closes a session and stops its jobs. If the session has its own context, that context is also "
        "stopped.",
        (Reply(200, "The session was closed.", _OK),),
    ),
    Route.LIST_TOKENS: Operation(
        "tokens",
        "Lists your API tokens, oldest first. Users with the `*` permission see the tokens of all users.",
        (Reply(200, "The tokens, without their secret values.", array(ref("Token"))),),
    ),
    Route.POST_TOKEN: Operation(
        "tokens",
        "Creates an API token that acts on your behalf, for use in `Authorization: Bearer <token>`. The "
        "name describes the token's purpose.",
        (Reply(201, "The new token. Its secret value is returned only once.", ref("Token")),),
        parameters=(tokens.PERMISSIONS, tokens.EXPIRES),
    ),
    Route.DELETE_TOKEN: Operation(
        "tokens", "Revokes the token whose ID is in the path.", (Reply(200, "The token was revoked.", _OK),)
    ),
    Route.GET_SUBMISSION: Operation(
        "jobs",
        "Returns the user who submitted a job, and the job's binaries or SQL statement.",
        (Reply(200, "The submission.", ref("Submission")),),
    ),
    Route.LIST_CONFIGS: Operation(
        "configs",
        "Lists saved configurations by name, without their contents.",
        (
            Reply(
                200,
                "A page of configurations. The `Link` header points to the next page.",
                array(ref("Config")),
                headers=("Link",),
            ),
        ),
        parameters=(saved.CONFIG_LIMIT, saved.AFTER),
    ),
    Route.GET_CONFIG: Operation(
        "configs", "Returns a saved configuration.", (Reply(200, "The configuration.", {"type": "object"}),)
    ),
    Route.PUT_CONFIG: _SAVE_CONFIG,
    Route.POST_CONFIG: _SAVE_CONFIG,
    Route.DELETE_CONFIG: Operation(
        "configs", "Deletes a saved configuration.", (Reply(200, "The resource was deleted.", _OK),)
    ),
    Route.LIST_QUERIES: Operation(
        "queries",
        "Lists saved queries by name.",
        (
            Reply(
                200,
                "A page of queries. The `Link` header points to the next page.",
                array(ref("Query")),
                headers=("Link",),
            ),
        ),
        parameters=(saved.QUERY_LIMIT, saved.AFTER),
    ),
    Route.GET_QUERY: Operation(
        "queries", "Returns a saved query.", (Reply(200, "The query.", ref("Query")),)
    ),
    Route.PUT_QUERY: _SAVE_QUERY,
    Route.POST_QUERY: _SAVE_QUERY,
    Route.DELETE_QUERY: Operation(
        "queries", "Deletes a saved query.", (Reply(200, "The resource was deleted.", _OK),)
    ),
    Route.LIST_OPERATIONS: Operation(
        "server",
        "Returns the audit log of actions by operators and clients, newest first.",
        (Reply(200, "The audit log entries.", array(ref("Operation"))),),
        parameters=(history.LIMIT,),
    ),
    Route.TIMELINE: Operation(
        "server",
        "Lists failovers, planned moves, and servers that joined or left the cluster, newest first.",
        (Reply(200, "The timeline.", array(ref("TimelineEntry"))),),
        parameters=(history.LIMIT, history.SINCE),
    ),
    Route.ME: Operation(
        "server",
        "Returns the current user and their permissions.",
        (Reply(200, "The current user. `name` is null if authentication is disabled.", ref("Me")),),
    ),
    Route.PAGE_PASS: Operation(
        "server",
        "Issues a cross-origin token, which the web UI sends to other servers in the `X-Page-Pass` header.",
        (Reply(200, "The token and the servers that the web UI can reach.", ref("Pass")),),
    ),
    Route.JDBC: Operation(
        "jobs",
        "Handles a JDBC client's call to this context, using the HiveServer2 protocol.",
        _THRIFT_REPLY,
        (408, 413),
        body=_THRIFT | _BYTES,
    ),
    Route.JDBC_BY_SETTING: Operation(
        "jobs",
        "Handles a call from a JDBC client that selects its context with the `spark.jobserver.context` "
        "setting.",
        _THRIFT_REPLY,
        (408, 413),
        body=_THRIFT | _BYTES,
    ),
    **openapi.OPERATIONS,
    Route.LIST_DATA: Operation(
        "data",
        "Lists data files by the paths that jobs use to open them.",
        (Reply(200, "The paths of the files.", array(schemas.TEXT)),),
    ),
    Route.POST_DATA: Operation(
        "data",
        "Uploads a data file. The name in the path becomes the prefix of the file name.",
        (Reply(200, "The data was stored durably.", ref("DataFile")),),
        (408, 413, 415),
        body=_BYTES,
    ),
    Route.DELETE_DATA: Operation(
        "data",
        "Deletes a data file by its percent-encoded path.",
        (Reply(200, "The text `OK`, which is not valid JSON despite the content type.", schemas.ANY),),
    ),
    Route.RESET_DATA: Operation(
        "data",
        "Deletes all data files.",
        (Reply(200, "The operation is complete.", _OK),),
        parameters=(binaries.RESET, binaries.SYNC),
    ),
    Route.HEALTH: Operation(
        "server",
        "Checks the server's health. It returns 200 if the server can handle requests, and 500 "
        "otherwise. `degraded` lists what is not working.",
        (Reply(200, "The server can handle requests.", ref("Health")),),
    ),
    Route.STATUSZ: Operation(
        "server",
        "Returns a custom status page, the file `statusz.html` in the server's working directory.",
        (Reply(200, "An HTML page.", schemas.TEXT, "text/html"),),
    ),
    Route.METRICZ: Operation(
        "server",
        "Returns metrics in the format that monitoring tools for Spark Job Server expect.",
        (Reply(200, "The metrics as JSON, with a plain-text content type.", schemas.TEXT, PLAIN),),
    ),
    Route.PROMETHEUS: Operation(
        "server",
        "Returns Prometheus metrics.",
        (Reply(200, "The metrics in the Prometheus text format.", schemas.TEXT, PLAIN),),
    ),
    Route.CLUSTER: Operation(
        "server",
        "Returns the servers, the leader and the owner of each context.",
        (Reply(200, "The cluster status.", ref("Cluster")),),
    ),
    Route.SWITCHOVER: Operation(
        "server",
        "Moves a context to another server (switchover), and responds when the context is running there.",
        (Reply(200, "The context was moved.", {"type": "object"}),),
        (409,),
        parameters=(cluster.TO, cluster.GRACE, cluster.KEEP_DRIVER),
    ),
    Route.DRAIN: Operation(
        "server",
        "Drains a server by moving all contexts to other servers and all drivers off its machine. The "
        "server accepts no new ones.",
        (Reply(202, "The drain has started. `GET /cluster` shows its progress.", {"type": "object"}),),
        (409,),
        parameters=(cluster.GRACE, cluster.KEEP_DRIVERS),
    ),
    Route.UNDRAIN: Operation(
        "server",
        "Allows a drained server to own contexts again.",
        (Reply(200, "The server accepts contexts again.", {"type": "object"}),),
        (409,),
    ),
    Route.GET_FAULTS: Operation(
        "drills",
        "Returns the faults that this server can inject, whether a fault is active, and the server's "
        "view of a context. This request is never forwarded.",
        (Reply(200, "The fault status of this server.", {"type": "object"}),),
        (409,),
        parameters=(drills.CONTEXT,),
    ),
    Route.POST_FAULT: Operation(
        "drills",
        "Injects a fault into this server or into the driver of a drill. It requires `drills.enabled`. "
        "This request is never forwarded.",
        (Reply(202, "The fault was recorded in the audit log and will start shortly.", {"type": "object"}),),
        (409,),
        parameters=(drills.FAULT, drills.CONTEXT, drills.SECONDS),
    ),
    Route.LIST_SCORECARDS: Operation(
        "drills",
        "Lists drill scorecards, newest first.",
        (Reply(200, "The scorecards.", array(ref("Scorecard"))),),
        parameters=(drills.LIMIT,),
    ),
    Route.GET_SCORECARD: Operation(
        "drills", "Returns a scorecard.", (Reply(200, "The scorecard.", ref("Scorecard")),)
    ),
    Route.POST_SCORECARD: Operation(
        "drills",
        "Stores a scorecard. It requires `drills.enabled`.",
        (Reply(201, "The data was stored durably.", _OK),),
        (408, 409, 413),
        body={JSON: ref("Scorecard")},
    ),
    Route.OPENAPI: Operation(
        "server",
        "Returns this OpenAPI document.",
        (Reply(200, "The document in OpenAPI 3.1 format.", {"type": "object"}),),
    ),
    Route.PAGE: Operation(
        "server",
        "Returns the web UI for queries, jobs and cluster status.",
        (Reply(200, "An HTML page.", schemas.TEXT, "text/html"),),
    ),
    Route.DOCS: Operation(
        "server",
        "Redirects to the interactive API documentation.",
        (Reply(302, "A redirect to the documentation page.", headers=("Location",)),),
    ),
}
"""All routes, but for the files of pages."""
