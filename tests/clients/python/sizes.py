"""Puts, lists and watches values with grpcio. tests/interop/tests/suite/real_clients/sizes.rs says how.

usage: sizes.py URL WRITERS SIZE...
"""

import sys

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet


def field(number, data):
    """Encodes a protobuf field of bytes."""
    head, length = bytearray([number << 3 | 2]), len(data)
    while length >= 128:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes([*head, length]) + data


def sizes(message, number, *inner):
    """The sizes of all protobuf fields that this path of field numbers leads to."""
    parsed = Empty.FromString(message)
    found = [one.data for one in UnknownFieldSet(parsed) if one.field_number == number]
    return [size for data in found for size in (sizes(data, *inner) if inner else [len(data)])]


PREFIX = field(1, b"k") + field(2, b"l")
LISTED_VALUES = (2, 5)
WATCHED_VALUES = (11, 2, 5)

channel = grpc.insecure_channel(sys.argv[1].removeprefix("http://"), [("grpc.max_receive_message_length", -1)])
writers = int(sys.argv[2])
put = channel.unary_unary("/etcdserverpb.KV/Put")
watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([field(1, PREFIX)]))
next(watch)

for size in sys.argv[3:]:
    value = field(2, b"v" * int(size))
    for call in [put.future(field(1, b"k%d" % writer) + value) for writer in range(writers)]:
        call.result()

    listed = sizes(channel.unary_unary("/etcdserverpb.KV/Range")(PREFIX), *LISTED_VALUES)
    watched = []
    while len(watched) < writers:
        watched += sizes(next(watch), *WATCHED_VALUES)
    print("listed", listed, "watched", watched)
channel.close()
