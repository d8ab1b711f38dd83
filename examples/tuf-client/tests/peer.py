"""python-tuf as the other side: `make FOLDER KIND` or `fetch FOLDER URL ROOT TARGET`."""

import json
import sys
from datetime import datetime, timedelta, timezone
from pathlib import Path

from securesystemslib.signer import CryptoSigner
from tuf.api import metadata as api
from tuf.api.serialization.json import JSONSerializer
from tuf.ngclient import Updater


def make(folder, kind):
    """Writes a repository with a rotated 2-of-3 root and a delegation. `ecdsa` has no consistent snapshots."""
    generate = getattr(CryptoSigner, f"generate_{kind}")
    consistent = kind == "ed25519"
    expires = datetime.now(timezone.utc) + timedelta(days=30)
    keys = {role: generate() for role in ["timestamp", "snapshot", "targets", "team"]}

    def write(role, signed, signers):
        document = api.Metadata(signed)
        for signer in signers:
            document.sign(signer, append=True)
        versioned = role == "root" or (consistent and role != "timestamp")
        name = f"{signed.version}.{role}.json" if versioned else f"{role}.json"
        document.to_file(f"{folder}/{name}", JSONSerializer(compact=False))

    previous = []
    for version in [1, 2]:
        root = api.Root(version, expires=expires, consistent_snapshot=consistent)
        owners = [generate() for _ in range(3)]
        for owner in owners:
            root.add_key(owner.public_key, "root")
        for role in ["timestamp", "snapshot", "targets"]:
            root.add_key(keys[role].public_key, role)
        root.roles["root"].threshold = 2
        write("root", root, previous[1:] + owners[:2])
        previous = owners

    target = api.TargetFile.from_data("team/app", b"from python", ["sha256", "sha512"])
    target.unrecognized_fields["custom"] = {"note": 'a"\\\n\u00e9e\u0301\U0001f333', "\uffff": -1, "\U0001f333": None}
    Path(folder, "team").mkdir()
    Path(folder, target.get_prefixed_paths()[0] if consistent else target.path).write_bytes(b"from python")
    write("team", api.Targets(expires=expires, targets={target.path: target}), [keys["team"]])

    roles = {"team": api.DelegatedRole("team", [], 1, True, ["team/*"])}
    top = api.Targets(expires=expires, delegations=api.Delegations({}, roles))
    top.add_key(keys["team"].public_key, "team")
    write("targets", top, [keys["targets"]])
    meta = {"targets.json": api.MetaFile(1), "team.json": api.MetaFile(1)}
    write("snapshot", api.Snapshot(expires=expires, meta=meta), [keys["snapshot"]])
    write("timestamp", api.Timestamp(expires=expires), [keys["timestamp"]])


def fetch(folder, url, root, path):
    """Prints the verified content and the custom fields of a target."""
    updater = Updater(folder, url, folder, url, bootstrap=Path(root).read_bytes())
    target = updater.get_targetinfo(path)
    print(json.dumps([Path(updater.download_target(target)).read_text(), target.custom]))


{"make": make, "fetch": fetch}[sys.argv[1]](*sys.argv[2:])
