"""interop/frames.py against the frames that were recorded from Java."""

import io
import json
from pathlib import Path

import frames
import pytest

VECTORS = json.loads((Path(__file__).resolve().parents[2] / "golden/vectors/commands.json").read_text())


def recorded(name):
    [vector] = [vector for vector in VECTORS if vector["name"] == name]
    return vector, bytes.fromhex(vector["hex"])


@pytest.mark.parametrize("form, encode", [("JSON", frames.request), ("ROCKETMQ", frames.binary_request)])
def test_a_request_has_the_bytes_of_javas(form, encode):
    vector, frame = recorded(f"go-client/{form}")
    go = {"language": "GO"} if form == "JSON" else {}
    encoded = bytearray(encode(vector["code"], vector["extFields"], opaque=vector["opaque"], **go))
    if not go:
        encoded[10] = frame[10]  # The language.
    assert encoded == frame


def test_a_binary_header_is_read():
    vector, frame = recorded("SendMessageRequestHeader/ROCKETMQ")
    header, _ = frames.read(io.BytesIO(frame).read)
    assert all(header[key] == vector[key] for key in ["code", "opaque", "extFields"])


def test_a_frame_is_read_in_pieces_and_not_before_it_is_complete():
    vector, frame = recorded("SendMessageRequestHeader/JSON")
    stream = io.BytesIO(frame + frame[:-1])
    header, body = frames.read(lambda count: stream.read(min(count, 3)))
    assert (header["extFields"], body) == (vector["extFields"], b"")
    assert frames.decode(frame) == (header, body)
    with pytest.raises(ConnectionResetError):
        frames.read(stream.read)
    for end in range(len(frame)):
        assert frames.split(frame[:end]) is None and frames.missing_bytes(frame[:end]) > 0
    assert frames.missing_bytes(frame) == 0


def test_split_finds_a_frame_after_another():
    first = frames.request(1, {})
    data = first + frames.pack(b"header", b"body", is_binary=True) + first
    assert [data[part] for part in frames.split(data, len(first))] == [b"header", b"body"]
