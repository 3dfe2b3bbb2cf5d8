"""Settings, encodings and parsers. The random inputs are seeded."""

import random
import traceback
import unittest
from decimal import Decimal
from typing import Any
from unittest import mock
from urllib.parse import unquote_to_bytes

from xxhash import xxh3_64_digest

from tetrarch import Client, Entry, TetrarchError, check, op
from tetrarch import _encoding as encoding
from tetrarch._http import LineSplitter
from tetrarch._session import Seen, decode, encode, join
from tetrarch._settings import Tls, Token, load_settings


class Formats(unittest.TestCase):
    def test_any_key_survives_text_fields_and_paths(self) -> None:
        for seed in range(500):
            key = bytes(random.Random(seed).choices(b"a./%+ ?#\\\0\xff\xc3\xa9", k=1 + seed % 6))
            self.assertEqual(encoding.key_bytes(encoding.key_text(key)), key)
            self.assertEqual(encoding.read_bytes(encoding.bytes_field("key", key), "key"), key)
            path, _, key64 = encoding.key_route(key).partition("?key64=")
            self.assertEqual(encoding.from_base64(key64) or unquote_to_bytes(path.removeprefix("keys/")), key)
            self.assertNotRegex(unquote_to_bytes(path), rb"//|/\.\.?(/|$)|\\|\x00")

    def test_lines_do_not_depend_on_chunks(self) -> None:
        for seed in range(200):
            rng, splitter = random.Random(seed), LineSplitter()
            chunks = [bytes(rng.choices(b"ab\n", k=rng.randrange(8))) for _ in range(8)]
            expected = [line for line in b"".join(chunks).split(b"\n")[:-1] if line]
            self.assertEqual([line for chunk in chunks for line in splitter.feed(chunk)], expected, seed)
        with mock.patch("tetrarch._limits.LINE_BYTES_MAX", 3):
            self.assertRaises(TetrarchError, LineSplitter().feed, b"abcd")

    def test_session_of_a_node_round_trips(self) -> None:
        token = "AgHW5-aldP____8PAQIBAdyTsPMM-fPDiQgDMoOEygSbOWg"
        self.assertEqual(join(token, encode(Seen({}, {}))), token)
        self.assertEqual(join(token, "future"), "future")

    def test_join_is_the_pointwise_maximum(self) -> None:
        def token(index: int, counter: int) -> str:
            return encode(Seen({(1,): index}, {5: {(1, 2, 3): counter}}))

        for seed in range(200):
            rng = random.Random(seed)
            a, b, c, d = (rng.getrandbits(rng.randrange(65)) for _ in range(4))
            self.assertEqual(join(token(a, b), token(c, d)), token(max(a, c), max(b, d)), seed)

    def test_join_drops_the_oldest_namespace(self) -> None:
        joined = decode(join(encode(Seen({}, {n: {} for n in range(8)})), encode(Seen({}, {0: {}, 8: {}}))))
        self.assertEqual(joined and list(joined.spaces), [2, 3, 4, 5, 6, 7, 0, 8])

    def test_any_bytes_decode_or_are_an_unknown_session(self) -> None:
        for seed in range(500):
            body = bytes(random.Random(seed).choices(b"\0\1\2\xff", k=seed % 20))
            if seen := decode(encoding.to_base64(body + xxh3_64_digest(body))):
                self.assertEqual(decode(encode(seen)), seen, seed)

    def test_numbers_and_durations_are_exact(self) -> None:
        self.assertIn(b'"value":9007199254740993.1}', check.value("k", "ge", Decimal("9007199254740993.1")).encoded)
        self.assertIn(b'"add":"0.0000001"', op.add("k", 1e-7).encoded)
        self.assertIn(b'"max":"1200"', op.patch("k", max=Decimal("1.2E+3")).encoded)
        self.assertIn(b'"add":"0.1","ttl":"keep,2007ms"', op.add("k", 0.1, ttl=2.007, keep_ttl=True).encoded)

    def test_json_keeps_every_digit_of_a_decimal(self) -> None:
        for text in b"3.0", b'{"a":[0.1234567890123456789012,9007199254740993,1E+400],"b":"1.5"}':
            self.assertEqual(encoding.encode_value(Entry(text, b"k").json(parse_float=Decimal))[0], text)
        self.assertIn(b'"merge":{"a":1.10}', op.patch("k", merge={"a": Decimal("1.10")}).encoded)
        self.assertRaises(ValueError, op.put, "k", Decimal("NaN"))
        self.assertRaises(TypeError, op.put, "k", [b"bytes"])

    def test_a_patch_can_remove_the_ttl(self) -> None:
        self.assertIn(b'"append":"","ttl":"none"', op.patch("k", append="", remove_ttl=True).encoded)
        self.assertRaises(ValueError, op.patch, "k", append="", remove_ttl=True, ttl=1)
        self.assertRaises(ValueError, op.patch, "k", append="", remove_ttl=True, keep_ttl=True)

    def test_wrong_arguments_are_refused(self) -> None:
        for key in "", "\ud800":
            self.assertRaises(ValueError, op.get, key)
        self.assertRaises(ValueError, op.put, "k", float("nan"))
        self.assertRaises(ValueError, op.put, "k", 1, ttl=0)
        self.assertRaises(ValueError, op.patch, "k", max=1, min=1)
        self.assertRaises(TypeError, op.add, "k", True)
        self.assertRaises(ValueError, Client, namespace="..")
        for endpoint in "host", "ftp://host", "http://user:password@host", "host:port", "a:1,":
            self.assertRaises(ValueError, Client, endpoint)

    def test_arguments_beat_the_environment(self) -> None:
        variables = {"TETRARCH_ENDPOINTS": "a:1, http://b/kv/", "TETRARCH_NS": "", "TETRARCH_TOKEN_FILE": "no"}
        with mock.patch.dict("os.environ", variables, clear=True):
            self.assertEqual(repr(Client(token="t")), "Client(['https://a:1', 'http://b/kv'], namespace='default')")
            self.assertRaises(ValueError, Client)

    def test_tls_never_lets_a_token_go_unencrypted(self) -> None:
        tls, token = Tls(None, None, None), Token("t", None)
        tls.has_files = True
        self.assertEqual(load_settings("a:1", None, token, tls).url("http://b:2"), "https://b:2")
        self.assertRaises(ValueError, load_settings, "http://a:1", None, token, tls)

    def test_token_goes_without_tls_only_to_loopback_or_a_written_scheme(self) -> None:
        tls, token = Tls(None, None, None), Token("t", None)
        for endpoint, url, advertised in [
            ("a:1", "https://a:1", "https://b:2"),
            ("localhost.a:1", "https://localhost.a:1", "https://b:2"),
            ("http://a:1", "http://a:1", "http://b:2"),
            ("localhost:1", "http://localhost:1", "https://b:2"),
            ("[::1]:1", "http://[::1]:1", "https://b:2"),
            ("http://127.0.0.1:1", "http://127.0.0.1:1", "https://b:2"),
        ]:
            settings = load_settings(endpoint, None, token, tls)
            self.assertEqual((settings.endpoints, settings.url("http://b:2")), ((url,), advertised))
        self.assertEqual(load_settings("localhost:1", None, token, tls).url("127.0.0.2:2"), "http://127.0.0.2:2")
        anonymous = load_settings("a:1", None, Token(None, None), tls)
        self.assertEqual((anonymous.endpoints, anonymous.url("b:2")), (("http://a:1",), "http://b:2"))

    def test_errors_show_no_secret(self) -> None:
        secret = "hunter2"
        cases: list[dict[str, Any]] = [
            {"endpoints": f"http://ann:{secret}@a:1"}, {"endpoints": f"ann:{secret}"},
            {"endpoints": f"http://ann:{secret}\u2100@a:1"}, {"token_file": secret}, {"token": f"{secret} x"},
        ]
        for options in cases:
            try:
                Client(**options)
            except ValueError as error:
                self.assertNotIn(secret, "".join(traceback.format_exception(error)))
            else:
                self.fail(f"{options} are accepted")
