"""An imitation of the XML API of Google Cloud Storage, as far as `object_store` uses it.

It enforces preconditions, ignores those of S3, and lists only two objects at a time.
"""

import itertools
import re
import threading
import time
from datetime import datetime, timezone
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

PAGE = 2


class Stored(NamedTuple):
    content: bytes
    generation: int
    modified: int

    @property
    def tag(self):
        return f'"{self.generation:x}"'


class Google(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    objects, uploads, numbers, lock = {}, {}, itertools.count(1), threading.Lock()

    def serve(self):
        url = urlsplit(self.path)
        self.name, self.query = unquote(url.path).strip("/"), dict(parse_qsl(url.query, True))
        length = int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(length)) < length:
            return
        with self.lock:
            status, content, headers = getattr(self, f"on_{self.command.lower()}")(body)
        self.send_response(status)
        for name, value in {"Content-Length": len(content), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def on_get(self, _):
        if "list-type" in self.query:
            return self.listing()
        if (found := self.objects.get(self.name)) is None:
            return 404, b"", {}
        if self.headers.get("If-Match", found.tag) != found.tag:
            return 412, b"", {}
        headers, size = headers_of(found), len(found.content)
        if not (asked := re.fullmatch(r"bytes=(\d*)-(\d*)", self.headers.get("Range", ""))):
            return 200, found.content, headers
        start = int(asked[1]) if asked[1] else max(size - int(asked[2]), 0)
        end = min(int(asked[2]) + 1, size) if asked[1] and asked[2] else size
        return 206, found.content[start:end], {**headers, "Content-Range": f"bytes {start}-{end - 1}/{size}"}

    on_head = on_get

    def on_put(self, body):
        if "uploadId" in self.query:
            self.uploads[self.query["uploadId"]][int(self.query["partNumber"])] = body
            return 200, b"", {"ETag": '"part"'}
        if source := self.headers.get("x-goog-copy-source"):
            if (found := self.objects.get(unquote(source).strip("/"))) is None:
                return 404, b"", {}
            body = found.content
        generation = self.objects[self.name].generation if self.name in self.objects else 0
        if int(self.headers.get("x-goog-if-generation-match", generation)) != generation:
            return 412, b"", {}
        return 200, b"", headers_of(self.store(body))

    def on_post(self, _):
        if "uploads" in self.query:
            self.uploads[number := str(next(self.numbers))] = {}
            return 200, xml("InitiateMultipartUploadResult", UploadId=number).encode(), {}
        stored = self.store(
            b"".join(it for _, it in sorted(self.uploads.pop(self.query["uploadId"]).items()))
        )
        return 200, xml("CompleteMultipartUploadResult", ETag=stored.tag).encode(), headers_of(stored)

    def on_delete(self, _):
        found = (
            self.uploads.pop(self.query["uploadId"])
            if "uploadId" in self.query
            else self.objects.pop(self.name, None)
        )
        return 404 if found is None else 204, b"", {}

    def store(self, content):
        self.objects[self.name] = Stored(content, next(self.numbers), int(time.time()))
        return self.objects[self.name]

    def listing(self):
        prefix, entries = self.query.get("prefix", ""), {}
        for name, found in self.objects.items():
            bucket, _, key = name.partition("/")
            if bucket != self.name or not key.startswith(prefix):
                continue
            first, slash, _ = key[len(prefix) :].partition("/")
            if slash and "delimiter" in self.query:
                entries[f"{prefix}{first}/"] = xml("CommonPrefixes", Prefix=f"{prefix}{first}/")
            else:
                modified = datetime.fromtimestamp(found.modified, timezone.utc).isoformat()
                entries[key] = xml(
                    "Contents", Key=key, Size=len(found.content), LastModified=modified, ETag=found.tag
                )
        after = self.query.get("continuation-token") or self.query.get("start-after", "")
        keys = sorted(key for key in entries if key > after)
        more = {"NextContinuationToken": keys[PAGE - 1]} if keys[PAGE:] else {}
        return 200, xml("ListBucketResult", *map(entries.get, keys[:PAGE]), **more).encode(), {}

    def log_message(self, *_):
        pass


def headers_of(stored):
    modified = formatdate(stored.modified, usegmt=True)
    return {"ETag": stored.tag, "x-goog-generation": stored.generation, "Last-Modified": modified}


def xml(name, *children, **fields):
    texts = (f"<{field}>{escape(str(value))}</{field}>" for field, value in fields.items())
    return f"<{name}>{''.join([*children, *texts])}</{name}>"
