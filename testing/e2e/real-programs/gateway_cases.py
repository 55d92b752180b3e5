"""The requests that gateway.py sends to etcd and to z4.

Each case gets a key and a lease of its own, so all cases can run at the same time. In a body, `$K` is that key in
base64 and `$L` is the id of that lease. Before the case starts, the lease is granted and the key is set, if there is a
leader.

These are left out, because z4 differs on purpose:
- `OPTIONS`, foreign origins and WebSockets. z4 does not let web pages use the store.
- `HEAD /version`, which etcd refuses, and a token in `Authorization`, which z4 ignores unless it is secured.
- A lock with an unknown lease, for which etcd returns the code `UNKNOWN`, and z4 `NOT_FOUND` as everywhere else.
- `/livez`, `/readyz` and `/health?serializable=true`, which are newer than the etcd that we compare with.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Case:
    """One HTTP request, and what happens while its answer is being read."""

    request: str
    body: str = ""
    headers: tuple = ()
    # Sends the body in chunks, and does not end it.
    stays_open: bool = False
    # A text is sent as more of the body, and "" ends the body. A Case is a request on another connection.
    then: tuple = ()
    # Requests that are made before this one.
    given: tuple = ()
    # Whether it matters which parts of the answer come before which step of `then`.
    is_timed: bool = True


def post(path, body="", *headers, **more):
    return Case(f"POST /v3/{path}", body, headers, **more)


KEY, LEASE, NAME = '{"key":"$K"}', '{"ID":$L}', '{"name":"$K"}'
WATCH = '{"create_request":{"key":"$K"}}'
LEADER = "Grpc-Metadata-Hasleader: true"
PUT = post("kv/put", '{"key":"$K","value":"dHdv"}')
CAMPAIGN = post("election/campaign", '{"name":"$K","lease":$L,"value":"bWU="}')
STREAMS = {"watch": WATCH, "lease/keepalive": LEASE, "election/observe": NAME, "maintenance/snapshot": "{}"}

PATHS = [
    *(
        Case(f"POST {path}", KEY)
        for path in [
            "/v3/kv/range",
            "/v3beta/kv/range",
            "/v3alpha/kv/range",
            "/v3/kv/range/",
            "/v3/kv/range?limit=x",
            "/v3/kv/Range",
            "/v3/kv/nothing",
            "/v3beta/kv/nothing",
            "/v3/kv",
            "/v3/",
            "/nothing",
            "/version",
            "/health",
        ]
    ),
    *(
        Case(f"{method} {path}")
        for method in ["GET", "PUT", "DELETE", "HEAD"]
        for path in [
            "/v3/kv/range",
            "/v3/watch",
            "/v3/nothing",
        ]
    ),
    *(Case(f"GET {path}") for path in ["/v3beta/kv/range", "/version", "/health", "/v2/keys", "/nothing"]),
    Case("POST /v3beta/watch", WATCH, then=(PUT,)),
    Case("POST /v3beta/lease/keepalive", LEASE),
    Case("POST /v3beta/cluster/member/list", "{}"),
]

METHODS = [
    PUT,
    post("kv/put", '{"key":"$K","value":"","prev_kv":true,"lease":"$L"}'),
    post("kv/put", '{"key":"$K","lease":1}'),
    post("kv/put", '{"key":"$K","value":"dHdv","ignore_value":true}'),
    post("kv/range", '{"key":"bm9uZQ=="}'),
    post("kv/range", '{"key":"$K","count_only":true}'),
    post("kv/range", '{"key":"$K","revision":99999999}'),
    post("kv/deleterange", '{"key":"$K","prev_kv":true}'),
    post("kv/txn", "{}"),
    post(
        "kv/txn",
        '{"compare":[{"key":"$K","target":"VERSION","version":"1"}],"success":[{"request_range":{"key":"$K"}}]}',
    ),
    post(
        "kv/txn",
        '{"compare":[{"key":"$K","target":"CREATE","createRevision":0}],"failure":[{"requestPut":{"key":"$K"}}]}',
    ),
    post("kv/txn", '{"success":[{"request_delete_range":{"key":"$K"}},{"request_txn":{}}]}'),
    post("kv/txn", '{"success":[{"request_put":{"key":"$K"}},{"request_put":{"key":"$K"}}]}'),
    post("kv/txn", '{"success":[{}]}'),
    post("kv/txn", '{"success":[null]}'),
    post("kv/txn", '{"success":null,"compare":[]}'),
    post("kv/txn", '{"success":{}}'),
    post("kv/compaction", '{"revision":99999999}'),
    post("lease/grant", '{"ID":$L,"TTL":60}'),
    post("lease/grant", '{"ID":-$L,"TTL":"60"}'),
    post("lease/grant", '{"ID":1$L,"ttl":60}'),
    post("lease/revoke", LEASE),
    post("kv/lease/revoke", '{"ID":1}'),
    post("lease/timetolive", '{"ID":$L,"keys":true}'),
    post("kv/lease/timetolive", '{"ID":1}'),
    post("lock/lock", '{"name":"$K","lease":$L}'),
    post("lock/unlock", KEY),
    CAMPAIGN,
    post("election/leader", NAME),
    post("election/leader", NAME, given=(CAMPAIGN,)),
    post("election/proclaim", "{}"),
    post("election/resign", "{}"),
    post("cluster/member/list"),
    post("cluster/member/remove", '{"ID":1}'),
    post("cluster/member/promote", '{"ID":1}'),
    post("cluster/member/update", '{"ID":1,"peerURLs":["http://127.0.0.1:1"]}'),
    post("cluster/member/add", '{"peerURLs":["nonsense"]}'),
    post("maintenance/status"),
    post("maintenance/alarm", '{"action":"GET"}'),
    post("maintenance/hash"),
    post("auth/status"),
    post("auth/authenticate", '{"name":"a","password":"b"}'),
    post("auth/user/list"),
]

BODIES = [
    post("kv/range", body)
    for body in [
        # Not one JSON object.
        "",
        " \n",
        "{}",
        "null",
        "[]",
        "7",
        '"text"',
        "{",
        '{"key":"$K"',
        '{"key":"$K",}',
        "{key:1}",
        "key=$K",
        "\ufeff" + KEY,
        KEY + " trailing",
        KEY + "{}",
        KEY + "\n\n",
        # Names.
        '{"key":"$K","unknown":{"a":[1]}}',
        '{"Key":"$K"}',
        '{"key":"$K","keysOnly":true}',
        '{"key":"bm9uZQ==","key":"$K"}',
        '{"key":"$K","keys_only":true,"keysOnly":false}',
        '{"key":"$K","keysOnly":true,"keys_only":false}',
        # Bytes.
        *(
            f'{{"key":{value}}}'
            for value in [
                '"YQ"',
                '"YQ="',
                '"YQ=="',
                '"YR=="',
                '"YQ==YQ=="',
                '"-_-_"',
                '"+/+/"',
                '"YW\\nJj\\r\\n"',
                '"YW Jj"',
                '"!!!!"',
                '""',
                "null",
                "7",
                "true",
                "[97]",
                "[256]",
                "{}",
            ]
        ),
        # Numbers, booleans and enums.
        *(
            f'{{"key":"$K","limit":{value}}}'
            for value in [
                "1",
                '"1"',
                "-1",
                "1.0",
                "1.5",
                "1e2",
                '"1e2"',
                '" 1"',
                '"+1"',
                '"01"',
                '"0x1"',
                '""',
                "null",
                '"null"',
                "true",
                "[]",
                "9223372036854775807",
                "9223372036854775808",
            ]
        ),
        *(f'{{"key":"$K","keys_only":{value}}}' for value in ['"true"', "1", "null"]),
        *(
            f'{{"key":"$K","sort_order":{value}}}'
            for value in ['"DESCEND"', '"descend"', "2", '"2"', "null", "true", '""']
        ),
    ]
]

HEADERS = [
    *(
        post("kv/range", KEY, header)
        for header in [
            "Content-Type: application/json",
            "Content-Type: text/plain",
            "Content-Type: application/x-www-form-urlencoded",
            "Accept: text/html",
            "Expect: 100-continue",
            LEADER,
            *(f"Grpc-Timeout: {time}" for time in ["10S", "1n", "0S", "10", "10s", "S", "-1S", "1000000000S"]),
        ]
    ),
    post("kv/range", '{"key":', stays_open=True, then=('"$K"}', ""), is_timed=False),
    post(
        "lock/lock",
        '{"name":"$K","lease":2$L}',
        "Grpc-Timeout: 300m",
        given=(
            post("lock/lock", '{"name":"$K","lease":$L}'),
            post("lease/grant", '{"ID":2$L,"TTL":600}'),
        ),
    ),
]

STREAMED = [
    *(
        case
        for path, request in STREAMS.items()
        for case in [
            post(path, request),
            post(path),
            post(path, "{}"),
            post(path, "{"),
            post(path, "[]"),
            post(path, request + request),
            post(path, f"{request}\n{request}\n"),
            post(path, request + " trailing"),
            post(path, request, LEADER),
            post(path, request, "Grpc-Timeout: 1n"),
            post(path, request, "Grpc-Timeout: soon"),
            post(path, request, stays_open=True, then=(request, ""), is_timed=False),
        ]
    ),
    post("watch", WATCH, then=(PUT, post("kv/deleterange", KEY))),
    post("watch", WATCH, "Grpc-Timeout: 500m"),
    post("watch", WATCH + " trailing", then=(PUT,)),
    post("watch", WATCH + '{"cancel_request":{"watch_id":0}}'),
    post("watch", WATCH + '{"progress_request":{}}'),
    post("watch", WATCH + '{"create_request":7}' + WATCH),
    # Not a progress request alone: etcd 3.5.1 answers it, but 3.5.30 does not, and z4 follows that.
    post("watch", '{"cancel_request":{"watch_id":7}}'),
    post("watch", '{"create_request":{"key":"!"}}'),
    post("watch", '{"create_request":{"key":"Yg==","range_end":"YQ=="}}'),
    post("watch", '{"create_request":{"key":"$K","watch_id":7}}' * 2),
    post("watch", '{"create_request":{"key":"$K","start_revision":1,"prev_kv":true}}', then=(PUT,)),
    post("watch", '{"create_request":{"key":"$K","filters":["NOPUT"]}}', then=(PUT, post("kv/deleterange", KEY))),
    post("watch", '{"create_request":{"key":"$K","filters":[0]}}', then=(PUT,)),
    post("watch", WATCH, "Connection: close", stays_open=True, then=(PUT, '{"cancel_request":{"watch_id":0}}', PUT)),
    post("watch", WATCH, "Expect: 100-continue", stays_open=True, then=(PUT, '{"cancel_request":{"watch_id":0}}', PUT)),
    post("lease/keepalive", LEASE, "Connection: close", stays_open=True, then=(LEASE, "")),
    post("lease/keepalive", '{"ID":1}'),
    post("lease/keepalive", LEASE + '{"ID":1}' + LEASE),
    post("lease/keepalive", LEASE + '{"ID":"x"}' + LEASE),
    post("election/observe", NAME, then=(CAMPAIGN,)),
    post("election/observe", NAME, given=(CAMPAIGN,)),
    post("election/observe", NAME, "Grpc-Timeout: 500m"),
    post("election/observe", NAME, "Grpc-Timeout: 500m", given=(CAMPAIGN,)),
]

WITH_LEADER = list(dict.fromkeys(PATHS + METHODS + BODIES + HEADERS + STREAMED))

SERIALIZABLE = '{"key":"AA==","serializable":true}'
WITHOUT_LEADER = [
    Case("GET /health"),
    Case("GET /version"),
    post("kv/range", SERIALIZABLE),
    post("kv/range", SERIALIZABLE, LEADER),
    post("kv/put", KEY, LEADER),
    post("maintenance/status", "{}", LEADER),
    post("cluster/member/list", "{}", LEADER),
    post("watch", WATCH),
    *(post(path, request, LEADER) for path, request in STREAMS.items()),
]
