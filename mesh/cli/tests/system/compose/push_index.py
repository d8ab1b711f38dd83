"""Moves the tag `1` of a repository to an index of its tags `here` and `s390x`."""

import hashlib
import json
import platform
import sys
from urllib.request import Request, urlopen

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"
REPOSITORY = sys.argv[1]


def entry(tag: str, architecture: str) -> dict[str, object]:
    with urlopen(Request(f"{REPOSITORY}/manifests/{tag}", headers={"Accept": MANIFEST})) as answer:
        manifest = answer.read()
    return {
        "mediaType": MANIFEST,
        "size": len(manifest),
        "digest": f"sha256:{hashlib.sha256(manifest).hexdigest()}",
        "platform": {"os": "linux", "architecture": architecture},
    }


here = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
index = {"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry("here", here), entry("s390x", "s390x")]}
body = json.dumps(index).encode()
urlopen(Request(f"{REPOSITORY}/manifests/1", body, {"Content-Type": INDEX}, method="PUT")).close()
