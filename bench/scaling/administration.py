"""What operators and their tools request: of the master, of its metrics port, and of the console.

Left out are requests that a client answers, that concern the roles of replicas, or whose subject the state lacks: users, ACLs,
and lite, static and compacted topics.
"""

import re
import time
from contextlib import closing
from http.client import HTTPConnection

from frames import request

from scaling.cluster import Cluster
from scaling.state import EXPIRING_FILES, POPPED, QUEUES, Size, create_groups, create_topics
from scaling.wire import PRODUCERS, TIMEOUT_S, Connection, WrongResult, accepted, key_pattern, with_body

DELETE_TOPIC, DELETE_EXPIRED_FILES = 215, 329
TOPIC, GROUP = "t0", "group-0"
KEY = key_pattern(TOPIC) % 0
# Each request takes the fields that it knows.
FIELDS: dict[str, object] = {"topic": TOPIC, "queueId": 0, "group": GROUP, "consumerGroup": GROUP, "producerGroup": PRODUCERS}
PLAIN_QUERIES = {
    "GET_BROKER_CONFIG": 26,
    "GET_BROKER_RUNTIME_INFO": 28,
    "GET_EARLIEST_MSG_STORETIME": 32,
    "GET_ALL_DELAY_OFFSET": 45,
    "GET_TIMER_CHECK_POINT": 60,
    "GET_TIMER_METRICS": 61,
    "GET_TOPIC_STATS_INFO": 202,
    "GET_CONSUMER_CONNECTION_LIST": 203,
    "GET_PRODUCER_CONNECTION_LIST": 204,
    "QUERY_TOPIC_CONSUME_BY_WHO": 300,
    "QUERY_CONSUME_TIME_SPAN": 303,
    "GET_SYSTEM_TOPIC_LIST_FROM_BROKER": 305,
    "QUERY_TOPICS_BY_CONSUMER": 343,
    "QUERY_SUBSCRIPTION_BY_CONSUMER": 345,
    "GET_TOPIC_CONFIG": 351,
    "GET_SUBSCRIPTIONGROUP_CONFIG": 352,
    "GET_BROKER_HA_STATUS": 907,
    "GET_BROKER_EPOCH_CACHE": 1007,
    "GET_COLD_DATA_FLOW_CTR_INFO": 2003,
    "QUERY_GROUP_STATE": 29003,
    "GET_BROKER_LITE_INFO": 200074,
}
# As Java's tools request them, without pages.
TABLES = {
    "GET_ALL_TOPIC_CONFIG": 21,
    "GET_ALL_CONSUMER_OFFSET": 43,
    "GET_ALL_SUBSCRIPTIONGROUP_CONFIG": 201,
    "GET_BROKER_CONSUME_STATS": 317,
    "GET_ALL_PRODUCER_INFO": 328,
    "GET_ALL_MESSAGE_REQUEST_MODE": 402,
}
# Only the first scrape reads the store time of each group's oldest message.
SCRAPES = {"first": "/metrics", "second": "/metrics", "legacy": "/metrics/legacy"}
PAGES = [
    "overview",
    "brokers",
    "replicas",
    "topics",
    "groups",
    "clients",
    "deadletters/groups",
    "definitions",
    f"topic?topic={TOPIC}",
    f"group?group={GROUP}",
    f"messages/search?topic={TOPIC}",
    f"messages/find?query={KEY}",
    f"message/state?topic={TOPIC}&broker=broker-a&queueId=0&offset=0",
]


def queries(cluster: Cluster, size: Size) -> dict[str, bytes]:
    now_ms = int(time.time() * 1000)
    popping = size.popping_groups[0]
    return {name: request(code, FIELDS) for name, code in PLAIN_QUERIES.items()} | {
        "QUERY_MESSAGE": request(12, FIELDS | {"key": KEY, "maxNum": 32, "beginTimestamp": 0, "endTimestamp": now_ms}),
        "SEARCH_OFFSET_BY_TIMESTAMP": request(29, FIELDS | {"timestamp": now_ms}),
        "VIEW_MESSAGE_BY_ID": request(33, {"offset": EXPIRING_FILES * cluster.file_bytes}),
        "GET_CONSUME_STATS": request(208, {"consumerGroup": GROUP}),
        "GET_CONSUME_STATS with pops": request(208, {"consumerGroup": popping}),
        "QUERY_CORRECTION_OFFSET": request(308, FIELDS | {"compareGroup": GROUP}),
        "VIEW_BROKER_STATS_DATA": request(315, {"statsName": "TOPIC_PUT_NUMS", "statsKey": TOPIC}),
        "QUERY_CONSUME_QUEUE": request(321, FIELDS | {"index": 0, "count": 32}),
        "FIND_MESSAGES": with_body(29001, {"key": KEY, "topics": [], "storedMs": [0, now_ms]}),
        "QUERY_MESSAGE_STATE": request(29002, {"topic": TOPIC, "uniqueKey": KEY}),
        "QUERY_MESSAGE_STATE with pops": request(29002, {"topic": POPPED, "uniqueKey": key_pattern(POPPED) % 0}),
        "QUERY_GROUP_STATE with pops": request(29003, {"group": popping}),
    }


def changes(size: Size) -> dict[str, bytes]:
    names = [f"new-{number}" for number in range(10)]
    topic = {"topic": "new", "readQueueNums": QUEUES, "writeQueueNums": QUEUES, "perm": 6, "topicFilterType": "SINGLE_TAG"}
    return {
        "UPDATE_AND_CREATE_TOPIC": request(17, topic),
        "UPDATE_AND_CREATE_TOPIC_LIST": create_topics(names, QUEUES),
        "UPDATE_AND_CREATE_SUBSCRIPTIONGROUP": with_body(200, {"groupName": "new"}),
        "UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST": create_groups(names),
        "UPDATE_AND_GET_GROUP_FORBIDDEN": request(353, {"group": "new", "topic": "new", "readable": "false"}),
        "SET_MESSAGE_REQUEST_MODE": with_body(401, {"topic": "new", "consumerGroup": "new", "mode": "POP"}),
        "UPDATE_BROKER_CONFIG": request(25, {}, b"fileReservedTime=96\n"),
        "UPDATE_COLD_DATA_FLOW_CTR_CONFIG": request(2001, {}, b"new=1000000\n"),
        "REMOVE_COLD_DATA_FLOW_CTR_CONFIG": request(2002, {}, b"new"),
        "INVOKE_BROKER_TO_RESET_OFFSET": request(222, FIELDS | {"queueId": -1, "timestamp": 0, "isForce": "true"}),
        "CLONE_GROUP_OFFSET": request(314, {"srcGroup": GROUP, "destGroup": "new", "topic": TOPIC, "offline": "true"}),
        "SKIP_MESSAGE": request(29004, FIELDS | {"group": "new", "offset": 0}),
        "DELETE_CONSUMER_OFFSETS": request(29010, {"group": "new", "topic": TOPIC}),
        "PURGE_TOPIC": request(29011, {"topic": "new", "purgeId": 1, "groupCount": 1}),
        "CLEAN_EXPIRED_CONSUMEQUEUE": request(306, {}),
        "CLEAN_UNUSED_TOPIC": request(316, {}),
        "DELETE_SUBSCRIPTIONGROUP": request(207, {"groupName": size.groups[1], "cleanOffset": "true"}),
        "DELETE_SUBSCRIPTION_GROUP_LIST": with_body(5003, {"groupNameList": names, "cleanOffset": True}),
        "DELETE_TOPIC_IN_BROKER": request(DELETE_TOPIC, {"topic": "new"}),
        "DELETE_TOPIC_IN_BROKER_LIST": with_body(5002, {"topicList": names}),
    }


def get_table(port: int, code: int) -> None:
    """A table that exceeds the memory for responses may be rejected, with its size."""
    with Connection(port) as master:
        response = master.attempt(request(code, {}))
    if not re.search(r"\d{8} bytes", response[0].get("remark") or ""):
        accepted(response)


def get(port: int, path: str, encoding: str) -> bytes:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path, headers={"Accept-Encoding": encoding})
        response = connection.getresponse()
        body = response.read()
    if response.status != 200:
        raise WrongResult(f"HTTP status {response.status}: {body[:300]!r}")
    return body


def get_page(port: int, path: str) -> None:
    page = get(port, f"/api/v1/{path}", "identity").decode()
    # A search responds with a stream of events, so the page is not always one JSON value.
    if errors := re.search(r'"errors":\[[^]].{,300}', page):
        raise WrongResult(f"the page reports {errors[0]}")
    if path.startswith("messages/") and f'"{TOPIC}"' not in page:
        raise WrongResult("the page lists no message")
    if path == "groups" and not re.search('"lag":[1-9]', page):
        raise WrongResult("no group has a lag")
