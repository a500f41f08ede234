"""Declares every route of the HTTP interface. The same declarations route requests and generate the OpenAPI document.

To add a route, write a handler, and add an entry to `ROUTES`. An operator's call declares its own (`interface.calls`).
Responses that any route can give are in `COMMON_ANSWERS`.
"""

from functools import cache, partial
from typing import Any

from aiohttp import web

from quorate.api.admin.dispatch import CALLS
from quorate.api.http import openapi
from quorate.api.http import parameters as p
from quorate.api.http.call import Call, Handler, json_response
from quorate.api.http.documents import KeyDocument, SiblingsDocument
from quorate.api.http.handlers import (
    buckets,
    commands,
    dashboard,
    elements,
    entries,
    entry_edits,
    feeds,
    health,
    indexes,
    key_documents,
    local,
    transactions,
    users,
    values,
)
from quorate.api.http.handlers import operator_actions as actions
from quorate.api.http.handlers.admin import serve_route
from quorate.api.http.problems import ProblemDocument
from quorate.api.http.routing import Answer, Body, Route
from quorate.data.rights import Need
from quorate.interface.calls.call import AdminCall, HttpRoute
from quorate.interface.calls.maintenance import RepairDocument
from quorate.interface.index_queries import IndexesDocument
from quorate.interface.local_control import LocalNodes
from quorate.interface.previews.stakes import Preview
from quorate.interface.reports import documents as reports

_VALUE_HEADERS = ("Quorate-Context", "ETag", "Last-Modified")
_value_answer = partial(Answer, headers=_VALUE_HEADERS, optional_headers=("Quorate-Expires",))


def _problem_answer(status: int, description: str, *headers: str) -> Answer:
    return Answer(status, description, ProblemDocument, headers=headers)


COMMON_ANSWERS = (
    _problem_answer(400, "The request is malformed; `detail` says how."),
    _problem_answer(401, "A password is configured, and the request has none, or a wrong one."),
    _problem_answer(403, "The user lacks the required right."),
    _problem_answer(414, "The path and query are too long."),
    _problem_answer(
        421, "The Host header has an unknown name. Use the node's address, or add the name to `http_hosts`."
    ),
    _problem_answer(429, "Too many wrong passwords came from this address.", "Retry-After"),
    _problem_answer(431, "The header fields are too large."),
)
"""The responses that any route can give."""
COMMON_WRITE_ANSWERS = (
    _problem_answer(403, "The user lacks the required right, or the request comes from another origin."),
)

_UNAVAILABLE = _problem_answer(503, "Not done: the quorum cannot be met, or the node sheds load.", "Retry-After")
_OUTCOME_UNKNOWN = _problem_answer(504, "The request may have been done: `outcome` is `unknown`.")
_BUCKET_FULL = _problem_answer(507, "Not done: the bucket has reached `max_size`, or the cluster `maxmemory`.")
_TOO_LARGE = _problem_answer(413, "The body is too large.")
_BODY_NOT_JSON = _problem_answer(415, "The body is compressed, or is not the expected JSON document.")
_BODY_COMPRESSED = _problem_answer(415, "The body has a Content-Encoding.")
_REFUSED = _problem_answer(409, "The cluster's state does not allow this; `detail` says why.")
_NOT_LOCAL = _problem_answer(404, "No such node can be controlled here.")
_VALUE_ANSWERS = (
    _value_answer(200, "The value.", media=("*/*",)),
    _value_answer(
        300, "Several concurrent values, as JSON or, if Accept prefers it, as multipart.", SiblingsDocument,
        ("multipart/mixed",), headers=(*_VALUE_HEADERS, "Vary"),
    ),
)  # fmt: skip
_WRONG_TYPE = _problem_answer(409, "The key holds a value of another type.")
_HOLDS_COLLECTION = _problem_answer(409, "Not done: JSON without a content type would replace a collection.")
_KEY_ABSENT = _problem_answer(404, "The key holds no value.", "Quorate-Context")
_WRITE_DONE = Answer(204, "Done.", headers=("Quorate-Context",))
_CONDITION_UNMET = _problem_answer(
    412, "The condition is not met; `siblings` has what the key holds.", "Quorate-Context"
)
_GET_ANSWERS = (
    *_VALUE_ANSWERS,
    _value_answer(304, "Nothing has changed."),
    _value_answer(206, "The range of the value.", media=("*/*",), headers=(*_VALUE_HEADERS, "Content-Range")),
    _KEY_ABSENT,
    _problem_answer(412, "The condition is not met.", "Quorate-Context"),
    _problem_answer(416, "The range is outside the value.", "Content-Range"),
)
_GET_ELEMENT_ANSWERS = (
    Answer(200, "The cell's value.", media=("*/*",)),
    Answer(304, "The cell exists, and If-None-Match is `*`."),
    _problem_answer(404, "There is no such cell."),
    _problem_answer(412, "If-Match has a tag, and a cell has none."),
    _WRONG_TYPE,
)
_KEY_PATH = "/v1/buckets/{bucket}/keys/{key}"
_SIBLINGS_PATH = f"{_KEY_PATH}/siblings"
_ELEMENT_PATH = f"{_KEY_PATH}/cells/{{cell}}"
_INDEX_PATH = "/v1/buckets/{bucket}/indexes/{index}"
_FEED_PATH = "/v1/buckets/{bucket}/changes"
_QUORUM_OPTIONS = (p.W, p.TIMEOUT_MS, p.STRICT)
_RETRY_HEADERS = (p.OPERATION, p.RETRY_AGE)
_WRITE_CONDITIONS = (p.IF_MATCH, p.IF_NONE_MATCH, p.IF_UNMODIFIED_SINCE)
_WRITE_HEADERS = (p.CONTEXT, *_RETRY_HEADERS, *_WRITE_CONDITIONS)
_PAGE_OPTIONS = (p.LIMIT, p.CURSOR, p.TIMEOUT_MS)
_CHANGE_ANSWERS = (Answer(204, "Done."), _WRONG_TYPE)
_SUM_ANSWERS = (Answer(200, "The sum.", media=("text/plain",)), _WRONG_TYPE)
_INDEXES_ANSWER = Answer(200, "The bucket's indexes and change feed.", IndexesDocument)
_VALUE_BODY = Body("The value. It can have any Content-Type, which is kept with it.", offers_json=True)
_NUMBER_BODY = Body("A number.", float)
_PROPERTIES_BODY = Body("The properties that change.", buckets.BucketChanges)
_ASSET_ANSWERS = (
    Answer(200, "The file.", media=("text/html", "text/css", "text/javascript", "image/svg+xml"), headers=("ETag",)),
    Answer(304, "Nothing has changed.", headers=("ETag",)),
)
_REDIRECT_ANSWERS = (Answer(308, "To the page.", media=("text/plain",), headers=("Location",)),)


def _data_route(
    group: str,
    method: str,
    path: str,
    name: str,
    summary: str,
    handler: Handler,
    need: Need,
    answers: tuple[Answer, ...],
    *parameters: p.Parameter,
    body: Body | None = None,
) -> Route:
    """Declare a route whose handler calls the store. Its possible responses are `answers`, the store's errors (503 and
    504) and, if it takes a `body`, the errors for an invalid body."""
    if body is not None:
        answers += (_TOO_LARGE, _BODY_COMPRESSED if body.document is None else _BODY_NOT_JSON)
    if body is not None and need is Need.WRITE:
        answers += (_BUCKET_FULL,)
    return Route(
        method, path, name, summary, handler, need, (*answers, _UNAVAILABLE, _OUTCOME_UNKNOWN), parameters, body, group
    )


_on_values, _on_buckets = partial(_data_route, "values"), partial(_data_route, "buckets")


def _get_route(
    path: str, name: str, summary: str, handler: Handler, need: Need, document: object, *parameters: p.Parameter
) -> Route:
    """A GET route that returns a JSON document."""
    return _data_route(
        "cluster", "GET", path, name, summary, handler, need, (Answer(200, summary, document),), *parameters
    )


def _call_route(kind: type[AdminCall[Any]], route: HttpRoute) -> Route:
    """The route that an operator's call declares."""
    method, path, name = route
    answers = (Answer(200, kind.summary(), kind.reply_type()), *([] if method == "GET" else [_REFUSED]))
    in_query = [p.CALL_PARAMETERS[field] for field in kind.__struct_fields__ if f"{{{field}}}" not in path]
    group = "buckets" if path.startswith("/v1/buckets") else "cluster"
    return _data_route(
        group, method, path, name, kind.summary(), partial(serve_route, kind), kind.need, answers, *in_query
    )


def _action_route(
    kind: str,
    summary: str,
    handler: Handler,
    request: object,
    plan: object = reports.PlanDocument,
    result: object = reports.TransfersDocument,
) -> Route:
    """A route for an operator's action, which is first planned and then committed with the plan's id."""
    answers = (Answer(200, "The plan: nothing has been done yet.", plan), Answer(202, "Started.", result), _REFUSED)
    body = Body("The change. Add the plan's id as `commit` to start it.", request)
    return _data_route(
        "operators", "POST", f"/v1/cluster/{kind}", kind, summary, handler, Need.ACTION, answers, body=body
    )


async def _get_openapi(call: Call) -> web.StreamResponse:
    return json_response(_openapi_document())


@cache
def _openapi_document() -> openapi.Document:
    return openapi.openapi_document(ROUTES, COMMON_ANSWERS, COMMON_WRITE_ANSWERS)


_HEALTH_ANSWER = Answer(200, "Yes.", health.HealthDocument)
HEALTH = (
    Route("GET", "/healthz", "healthz", "Is the process alive?", health.healthz, Need.NOTHING, (_HEALTH_ANSWER,),
          group="health", open=True),
    Route("GET", "/readyz", "readyz", "Is the node ready?", health.readyz, Need.NOTHING,
          (_HEALTH_ANSWER, _problem_answer(400, "No bucket can have this name."), _UNAVAILABLE),
          (p.PROBED_BUCKET,), group="health", open=True),
)  # fmt: skip
"""The routes of the health checks."""

ROUTES: tuple[Route, ...] = (
    # Values.
    _on_values("GET", _KEY_PATH, "getValue", "Get a value.", values.get_value, Need.READ, _GET_ANSWERS,
               p.R, p.LOCAL, p.TIMEOUT_MS, *p.READ_CONDITIONS),
    _on_values("PUT", _KEY_PATH, "putValue", "Store a value.", values.put_value, Need.WRITE,
               (*_VALUE_ANSWERS, _WRITE_DONE, _CONDITION_UNMET, _KEY_ABSENT, _HOLDS_COLLECTION), p.TTL,
               *_QUORUM_OPTIONS, p.RETURN, *_WRITE_HEADERS, body=_VALUE_BODY),
    _on_values("POST", "/v1/buckets/{bucket}/keys", "createValue", "Store a value under a new key.",
               values.create_value, Need.WRITE,
               (Answer(201, "The new key.", media=("text/plain",), headers=("Location", "Quorate-Context")),),
               p.TTL, *_QUORUM_OPTIONS, *_RETRY_HEADERS,
               body=_VALUE_BODY),
    _on_values("DELETE", _KEY_PATH, "deleteValue", "Delete a key.", values.delete_value, Need.WRITE,
               (_WRITE_DONE, _CONDITION_UNMET, _TOO_LARGE, _BODY_COMPRESSED), *_QUORUM_OPTIONS, *_WRITE_HEADERS),
    _on_values("GET", _SIBLINGS_PATH, "getSiblings", "Get a key's context, siblings and expiry as one document.",
               key_documents.get_siblings, Need.READ,
               (Answer(200, "The key, even if it is absent.", KeyDocument, optional_headers=("ETag",)),),
               p.R, p.LOCAL, p.TIMEOUT_MS),
    _on_values("PUT", _SIBLINGS_PATH, "putSiblings", "Replace or delete the siblings that you have read.",
               key_documents.put_siblings, Need.WRITE, (_WRITE_DONE, _CONDITION_UNMET, _HOLDS_COLLECTION),
               p.DOCUMENT_TTL, *_QUORUM_OPTIONS, *_RETRY_HEADERS, *_WRITE_CONDITIONS,
               body=Body("The document that you have read, with one sibling, or with none.", KeyDocument)),
    _on_values("GET", _ELEMENT_PATH, "getCell", "A field of a hash, or a member of a set or sorted set.",
               elements.get_element, Need.READ, _GET_ELEMENT_ANSWERS,
               p.EXPECTED_TYPE, p.R, p.LOCAL, p.TIMEOUT_MS, *p.READ_CONDITIONS[:2]),
    _on_values("PUT", _ELEMENT_PATH, "putCell", "Set a field or score, or add a member.", elements.put_element,
               Need.WRITE, _CHANGE_ANSWERS, p.ELEMENT_TYPE, p.COLLECTION_TTL, *_QUORUM_OPTIONS, *_RETRY_HEADERS,
               body=Body("The field's value, or the score. A set's member has none.")),
    _on_values("DELETE", _ELEMENT_PATH, "deleteCell", "Remove a field or member.", elements.delete_element, Need.WRITE,
               (*_CHANGE_ANSWERS, _TOO_LARGE, _BODY_COMPRESSED), p.ELEMENT_TYPE, *_QUORUM_OPTIONS, *_RETRY_HEADERS),
    _on_values("POST", _ELEMENT_PATH, "addToCell", "Add to the number in a field, or to a score.",
               elements.add_to_element, Need.WRITE, _SUM_ANSWERS, p.ELEMENT_TYPE, p.COLLECTION_TTL, *_QUORUM_OPTIONS,
               *_RETRY_HEADERS, body=_NUMBER_BODY),
    _on_values("POST", _KEY_PATH, "addToValue", "Add to the number that a key holds.", elements.add_to_value,
               Need.WRITE, _SUM_ANSWERS, p.COLLECTION_TTL, *_QUORUM_OPTIONS, *_RETRY_HEADERS, body=_NUMBER_BODY),
    _on_values("POST", "/v1/buckets/{bucket}/transaction", "transact",
               "Write several keys atomically, if conditions hold.", transactions.transact,
               Need.WRITE,  # The handler also checks the buckets that the body names.
               (Answer(204, "All conditions held, and all writes are done."),
                _problem_answer(412, "Nothing was written; `unmet` has the conditions that do not hold."),
                _HOLDS_COLLECTION),
               *_RETRY_HEADERS,
               body=Body("Conditions and writes, in conflicts=none buckets.", transactions.TransactionRequest)),
    # Buckets. Some listings are open to every user. They show only what that user may read.
    _get_route("/v1/buckets", "listBuckets", "Buckets that hold keys or have properties.", buckets.list_buckets,
               Need.NOTHING, buckets.BucketsDocument, p.CURSOR, p.CONFIGURED, p.DEAD),
    _get_route("/v1/buckets/{bucket}", "getBucket", "A bucket's properties.", buckets.get_bucket, Need.READ,
               buckets.BucketDocument),
    _on_buckets("PUT", "/v1/buckets/{bucket}", "putBucket", "Change a bucket's properties.", buckets.put_bucket,
                Need.ACTION, (Answer(200, "The new state.", buckets.BucketDocument),), body=_PROPERTIES_BODY),
    _on_buckets("DELETE", "/v1/buckets/{bucket}", "deleteBucket", "Delete all keys of a bucket.", buckets.delete_bucket,
                Need.ACTION, (Answer(200, "The bucket is empty.", buckets.BucketDocument), _REFUSED), p.FORCE),
    _get_route("/v1/defaults", "getDefaults", "The default properties of all buckets.", buckets.get_defaults,
               Need.NOTHING, buckets.DefaultsDocument),
    _on_buckets("PUT", "/v1/defaults", "putDefaults", "Change the defaults of all buckets.", buckets.put_defaults,
                Need.ACTION, (Answer(200, "The new state.", buckets.DefaultsDocument),), body=_PROPERTIES_BODY),
    _get_route("/v1/buckets/{bucket}/keys", "listKeys", "A page of a bucket's keys.", buckets.list_keys, Need.READ,
               buckets.KeysDocument, p.PREFIX, p.LOCAL, *_PAGE_OPTIONS),
    _get_route("/v1/buckets/{bucket}/range", "getRange", "A page of the keys that share a tag, in order.",
               buckets.get_range, Need.READ, buckets.RangeDocument, p.TAGGED_PREFIX, p.FROM, p.TO, p.REVERSE,
               p.WITH_VALUES, p.LOCAL, *_PAGE_OPTIONS),
    # Indexes and change feeds.
    _on_buckets("GET", "/v1/indexes", "listIndexedBuckets", "The buckets with indexes or a change feed.",
                indexes.list_indexed_buckets, Need.NOTHING,
                (Answer(200, "Their names.", indexes.IndexedBucketsDocument),)),
    _on_buckets("PUT", _INDEX_PATH, "putIndex", "Create an index.", indexes.put_index, Need.ACTION,
                (_INDEXES_ANSWER, _REFUSED), body=Body("The field to index.", indexes.IndexRequest)),
    _on_buckets("GET", _INDEX_PATH, "queryIndex", "Find keys by a field's value or range.", indexes.query_index,
                Need.READ, (Answer(200, "A page of keys.", indexes.QueryDocument),),
                *indexes.QUERY_PARAMETERS, p.AS_TEXT, p.REVERSE, p.WITH_VALUES, p.PARTIAL, p.LOCAL, *_PAGE_OPTIONS),
    _on_buckets("GET", _FEED_PATH, "getChanges", "The keys that have changed since a cursor.", feeds.get_changes,
                Need.READ,
                # A generated client would ask for every media type that is declared here, and then never return.
                (Answer(200, f"A page, or server-sent events with `Accept: {feeds.EVENT_STREAM}`.",
                        feeds.ChangesDocument),),
                feeds.CURSOR_PARAMETER, feeds.LAST_EVENT_ID_HEADER, p.LIMIT, p.PARTIAL, p.TIMEOUT_MS),
    # The dashboard's key browser and command line.
    _get_route("/v1/buckets/{bucket}/entries", "listEntries", "A page of keys, with their types, sizes and TTLs.",
               entries.list_entries, Need.READ, entries.EntriesDocument, p.PREFIX, entries.MATCH_PARAMETER,
               *_PAGE_OPTIONS),
    _get_route("/v1/entries", "findEntries", "A page of keys of all buckets, by their Redis names.",
               entries.find_entries, Need.NOTHING, entries.EntriesDocument, entries.MATCH_PARAMETER, *_PAGE_OPTIONS),
    _get_route("/v1/buckets/{bucket}/entry", "getEntry", "A page of the contents of a key of any type.",
               entries.get_entry, Need.READ, entries.EntryDocument, entries.KEY_PARAMETER, entries.AFTER_PARAMETER,
               entries.CONTAINS_PARAMETER, entries.REVERSE_PARAMETER, p.LIMIT, p.TIMEOUT_MS),
    _on_values("POST", "/v1/buckets/{bucket}/entry", "editEntry", "Edit a key, and keep its TTL.",
               entry_edits.edit_entry, Need.WRITE,
               (*_CHANGE_ANSWERS, _problem_answer(412, "Nothing was written: the key is not as the edit expects.")),
               entries.KEY_PARAMETER, *_RETRY_HEADERS, body=Body("The edit.", entry_edits.EditRequest)),
    Route("POST", "/v1/commands", "runCommands", "Run Redis commands that do not block.", commands.run_commands,
          Need.NOTHING,  # The Redis server checks each command.
          (Answer(200, "The replies, which may be errors.", commands.RepliesDocument), _TOO_LARGE, _BODY_NOT_JSON,
           _REFUSED, _UNAVAILABLE, _OUTCOME_UNKNOWN), _RETRY_HEADERS, Body("The commands.", commands.CommandsRequest),
          "values"),
    _on_values("POST", "/v1/commands/preview", "previewCommands",
               "Show what Redis commands would destroy, apart from the keys that they name.", commands.preview_commands,
               Need.NOTHING, (Answer(200, "The preview.", Preview),),
               body=Body("The commands.", commands.PreviewRequest)),
    # The cluster.
    *(_call_route(kind, kind.route) for kind in CALLS if kind.route),
    _get_route("/v1/users", "listUsers", "Users and their rights.", users.list_users, Need.ADMIN, users.UsersDocument),
    _get_route("/v1/whoami", "whoami", "The caller's user.", users.get_caller, Need.NOTHING, users.CallerDocument),
    _action_route("join", "Join a candidate.", actions.join_node, actions.JoinRequest),
    _action_route("leave", "Remove a member.", actions.remove_node, actions.LeaveRequest),
    _action_route("replace", "Replace a member.", actions.replace_node, actions.ReplaceRequest),
    _action_route("weight", "Change a member's share.", actions.weight, actions.WeightRequest),
    _action_route("relocate", "Change a member's host or zone.", actions.relocate_node, actions.RelocateRequest),
    _action_route("repair", "Compare all replicas of this node now.", actions.start_repair, actions.RepairRequest,
                  actions.IntentDocument, RepairDocument),
    _action_route("abort", "Abort the change in progress.", actions.abort_change, actions.AbortRequest,
                  actions.IntentDocument),
    _action_route("force", "Continue without a lost majority.", actions.force_removal, actions.ForceRequest,
                  actions.IntentDocument),
    # Monitoring.
    *HEALTH,
    Route("GET", "/metrics", "metrics", "This node's metrics, for Prometheus.", health.get_metrics, Need.NOTHING,
          (Answer(200, "All series, in the text format.", media=("text/plain",)),), group="health"),
    # The dashboard, which gets its data from other routes.
    Route("GET", "/", "root", "To the dashboard.", dashboard.redirect, Need.NOTHING, _REDIRECT_ANSWERS,
          group="dashboard"),
    Route("GET", "/ui", "ui", "To the dashboard.", dashboard.redirect, Need.NOTHING, _REDIRECT_ANSWERS,
          group="dashboard"),
    Route("GET", "/ui/", "dashboard", "The dashboard.", dashboard.get_asset, Need.NOTHING, _ASSET_ANSWERS,
          group="dashboard"),
    Route("GET", "/ui/{file}", "dashboardFile", "A file of the dashboard.", dashboard.get_asset, Need.NOTHING,
          (*_ASSET_ANSWERS, _problem_answer(404, "There is no such file.")), group="dashboard"),
    Route("GET", "/logout", "logout", "Make a browser forget its password.", users.log_out, Need.NOTHING,
          (Answer(204, "The browser has sent the dashboard's placeholder."),
           _problem_answer(401, "Any other credentials."), _problem_answer(421, "The host name is unknown.")),
          group="dashboard", open=True),
    Route("GET", "/v1/local", "getLocal", "The nodes of `quorate up`; empty in other clusters.", local.get_nodes,
          Need.ADMIN, (Answer(200, "The nodes.", LocalNodes), _UNAVAILABLE), group="local"),
    Route("GET", "/v1/local/cluster", "getLocalCluster", "The cluster, with all sides of a partition.",
          local.get_cluster, Need.ADMIN,
          (Answer(200, "The cluster.", reports.ClusterDocument), _NOT_LOCAL, _UNAVAILABLE), group="local"),
    Route("GET", "/v1/local/where/{bucket}/{key}", "getLocalWhere", "A key's copies on all sides of a partition.",
          local.get_where, Need.ADMIN, (Answer(200, "The copies.", reports.WhereDocument), _NOT_LOCAL, _UNAVAILABLE),
          group="local"),
    Route("POST", "/v1/local/{node}/commands", "runCommandsLocally", "Run Redis commands on a node that is cut off.",
          local.run_commands, Need.ADMIN,  # That node checks and audits each command.
          (Answer(200, "The replies, which may be errors.", commands.RepliesDocument), _NOT_LOCAL, _TOO_LARGE,
           _BODY_NOT_JSON, _OUTCOME_UNKNOWN), (), Body("The commands.", commands.CommandsRequest), "local"),
    Route("POST", "/v1/local/{node}/{action}", "actLocally", "Inject or undo a fault on a local node.",
          local.inject_fault, Need.ACTION,
          (Answer(200, "Done.", LocalNodes), _NOT_LOCAL, _REFUSED,
           _TOO_LARGE, _BODY_NOT_JSON, _UNAVAILABLE), (), Body("An empty document.", local.EmptyRequest), "local"),
    Route("GET", "/openapi.json", "openapi", "This document.", _get_openapi, Need.NOTHING,
          (Answer(200, "An OpenAPI 3.1 document.", dict),), group="health"),
)  # fmt: skip
