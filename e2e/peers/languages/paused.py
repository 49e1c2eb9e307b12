"""Clients of python-etcd3 watch a prefix each, and their callbacks are slow once. That package never resumes a watch.

Arguments: the endpoint, the number of clients, the events of each, the bytes of a value, and the pause in seconds.
"""
import os
import queue
import sys
import time
import urllib.parse

import etcd3

PATIENCE_SECONDS = 30

endpoint = urllib.parse.urlparse(sys.argv[1])
client_count, events_each, value_bytes, pause_seconds = map(int, sys.argv[2:])
outcomes = queue.Queue()  # the key of each event, or an error


def connect():
    options = [('grpc.use_local_subchannel_pool', 1), ('grpc.max_receive_message_length', -1)]
    return etcd3.client(endpoint.hostname, endpoint.port, grpc_options=options)


def slow_once():
    paused = False

    def callback(response):
        nonlocal paused
        if isinstance(response, Exception):
            outcomes.put(response)
            return
        if not paused:
            paused = True
            time.sleep(pause_seconds)
        for event in response.events:
            outcomes.put(event.key)

    return callback


watchers = [connect() for _ in range(client_count)]
for i, watcher in enumerate(watchers):
    watcher.add_watch_prefix_callback(f'/{i}/', slow_once())

writer = connect()
for n in range(events_each):
    for i in range(client_count):
        writer.put(f'/{i}/{n}', os.urandom(value_bytes))

seen = set()
while len(seen) < client_count * events_each:
    outcome = outcomes.get(timeout=pause_seconds + PATIENCE_SECONDS)
    if isinstance(outcome, Exception):
        sys.exit(f'a watch has ended after {len(seen)} of {client_count * events_each} events: {outcome}')
    seen.add(outcome)
