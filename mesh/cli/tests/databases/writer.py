"""The service of `unmodified.py`: writes into a database at full speed, and knows nothing of Hedgerow.

    writer.py DATABASE STATE NOTES

Write N is one transaction. It adds N to a list, and replaces one of many old rows. No setting for durability is changed,
except for `sqlite-extra`, and `appendfsync always` of redis. Caches and logs are small, so that pages are written and logs are
reused within seconds.

The folder NOTES lies outside of the state:

    acknowledged   the last write that the database has confirmed
    starts         a line of JSON for each start: how many writes it has found, and how many acknowledged ones are missing
    faults         what a check has found, or why the writer has ended
    alive          the mark of the newest writer, so that a former one sees that it must not run
    disk-is-full   while this file exists, an error only ends the writer
"""

import glob
import hashlib
import json
import os
import pwd
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
SLOTS = 1009
USERS = {"postgres": "postgres", "mariadb": "mysql"}
PATIENCE_S = 100


class Database(Protocol):
    def write(self, number: int) -> None:
        """Returns when the database has confirmed the write."""

    def numbers(self) -> Iterable[int]: ...

    def slots(self) -> dict[int, bytes]: ...

    def check(self) -> None:
        """The database's own check. Raises if it finds something."""


def slot_of(number: int) -> int:
    """Any SLOTS writes in a row change each row once, in a scattered order."""
    return number * 389 % SLOTS


def content_of(number: int) -> bytes:
    """Lengths differ, so that pages split and merge. Some rows are larger than a page."""
    length = 20_000 if number % 97 == 0 else 100 + number * 37 % 1500
    return hashlib.shake_128(b"%d" % number).digest(length)


def run(*command: str | Path) -> None:
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
    if ended.returncode:
        raise RuntimeError(f"{command[0]} ended with {ended.returncode}: {ended.stdout[-2000:]}")


def install(data: Path, command: list[str], folder_option: str) -> None:
    """Makes the folder of a server unless it exists. A copy from the middle of this counts as an empty database."""
    if not data.exists():
        new = data.with_name("new")
        shutil.rmtree(new, ignore_errors=True)
        run(*command, f"{folder_option}={new}")
        new.rename(data)
        run("sync", data.parent)


def serve(command: list[str], connect: Callable[[], T]) -> T:
    """Starts a server, and waits until it has recovered."""
    server, end = subprocess.Popen(command, close_fds=False), time.monotonic() + PATIENCE_S
    while True:
        try:
            return connect()
        except Exception as error:
            if server.poll() is not None or time.monotonic() > end:
                raise RuntimeError(f"{command[0]} does not answer; its exit code is {server.poll()}") from error
            time.sleep(0.1)


class Sql:
    def __init__(self, cursor: Any, blob: str, replace: str, mark: str = "%s") -> None:
        self.cursor, self.replace, self.mark = cursor, replace, mark
        cursor.execute("CREATE TABLE IF NOT EXISTS numbers (n bigint PRIMARY KEY)")
        cursor.execute(f"CREATE TABLE IF NOT EXISTS slots (slot integer PRIMARY KEY, n bigint UNIQUE, content {blob})")

    def rows(self, query: str) -> list[Any]:
        self.cursor.execute(query)
        return list(self.cursor.fetchall())

    def write(self, number: int) -> None:
        self.cursor.execute("BEGIN")
        self.cursor.execute(f"INSERT INTO numbers VALUES ({self.mark})", (number,))
        self.cursor.execute(self.replace, (slot_of(number), number, content_of(number)))
        self.cursor.execute("COMMIT")

    def numbers(self) -> Iterable[int]:
        return (row[0] for row in self.rows("SELECT n FROM numbers"))

    def slots(self) -> dict[int, bytes]:
        return {slot: bytes(content) for slot, content in self.rows("SELECT slot, content FROM slots")}


class Postgres(Sql):
    def __init__(self, state: Path, sockets: str) -> None:
        self.programs, self.sockets = sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1], sockets
        data = state / "data"
        install(
            data, [f"{self.programs}/initdb", "-U", "postgres", "--data-checksums", "--wal-segsize=1", "--no-locale"], "--pgdata"
        )
        # A crash leaves this file behind, and its number may belong to another process now.
        (data / "postmaster.pid").unlink(missing_ok=True)
        command = [f"{self.programs}/postgres", "-D", str(data), "-k", sockets, "--listen_addresses="]
        command += ["--shared_buffers=2MB", "--min_wal_size=2MB", "--max_wal_size=4MB", "--checkpoint_warning=0"]
        base = serve(command, lambda: import_module("psycopg2").connect(host=sockets, user="postgres"))
        base.autocommit = True
        replace = (
            "INSERT INTO slots VALUES (%s, %s, %s) ON CONFLICT (slot) DO UPDATE SET n = excluded.n, content = excluded.content"
        )
        super().__init__(base.cursor(), "bytea", replace)

    def check(self) -> None:
        options = ["--install-missing", "--heapallindexed", "--parent-check"]
        run(f"{self.programs}/pg_amcheck", "-h", self.sockets, "-U", "postgres", *options, "postgres")


class Mariadb(Sql):
    def __init__(self, state: Path, sockets: str) -> None:
        options = ["--no-defaults", "--innodb-log-file-size=4M", "--innodb-buffer-pool-size=8M"]
        accounts = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"]
        install(state / "data", ["mariadb-install-db", *options, *accounts], "--datadir")
        command = ["/usr/sbin/mariadbd", *options, f"--datadir={state}/data", "--skip-networking"]
        command += [f"--socket={sockets}/socket", f"--pid-file={sockets}/pid"]
        base = serve(
            command, lambda: import_module("pymysql").connect(unix_socket=f"{sockets}/socket", user="root", autocommit=True)
        )
        cursor = base.cursor()
        cursor.execute("CREATE DATABASE IF NOT EXISTS counts")
        cursor.execute("USE counts")
        super().__init__(cursor, "blob", "REPLACE INTO slots VALUES (%s, %s, _binary %s)")

    def check(self) -> None:
        found = self.rows("CHECK TABLE numbers, slots EXTENDED")
        if [row[2:] for row in found] != [("status", "OK")] * 2:
            raise RuntimeError(f"CHECK TABLE: {found}")


class Sqlite(Sql):
    def __init__(self, state: Path, journal: str, is_extra: bool = False) -> None:
        self.cursor = sqlite3.connect(state / "counts.db", isolation_level=None).cursor()
        if self.rows(f"PRAGMA journal_mode = {journal}") + self.rows("PRAGMA synchronous") != [(journal,), (2,)]:
            raise RuntimeError(f"this SQLite does not run with the journal `{journal}` and synchronous = FULL")
        if is_extra:
            self.cursor.execute("PRAGMA synchronous = EXTRA")
        super().__init__(self.cursor, "blob", "REPLACE INTO slots VALUES (?, ?, ?)", mark="?")

    def check(self) -> None:
        if (found := self.rows("PRAGMA integrity_check")) != [("ok",)]:
            raise RuntimeError(f"integrity_check: {found}")


class Lmdb:
    def __init__(self, state: Path) -> None:
        self.state, self.env = state, import_module("lmdb").open(str(state), map_size=1 << 30, max_dbs=2)
        self.list, self.rows = self.env.open_db(b"numbers"), self.env.open_db(b"slots")

    def write(self, number: int) -> None:
        with self.env.begin(write=True) as transaction:
            transaction.put(b"%012d" % number, b"", db=self.list)
            transaction.put(b"%d" % slot_of(number), content_of(number), db=self.rows)

    def walk(self, table: Any) -> dict[int, bytes]:
        with self.env.begin(db=table) as transaction:
            found = {int(key): value for key, value in transaction.cursor()}
            if len(found) != transaction.stat(table)["entries"]:
                raise RuntimeError(f"a walk finds {len(found)} entries in {transaction.stat(table)}")
            return found

    def numbers(self) -> Iterable[int]:
        return self.walk(self.list)

    def slots(self) -> dict[int, bytes]:
        return self.walk(self.rows)

    def check(self) -> None:
        run("mdb_stat", "-a", "-e", "-ff", self.state)
        # A compacting copy fails unless the used and the free pages add up.
        run("sh", "-c", 'mdb_copy -c "$0" >/dev/null', self.state)


class Redis:
    def __init__(self, state: Path, sockets: str) -> None:
        self.state, self.base = state, import_module("redis").Redis(unix_socket_path=f"{sockets}/socket")
        self.manifest = state / "appendonlydir/appendonly.aof.manifest"
        if self.manifest.exists():
            # After a power cut in the first command of a transaction, the server would leave its MULTI in the file.
            run("sh", "-c", 'echo y | redis-check-aof --fix "$0"', self.manifest)
        command = ["redis-server", "--port", "0", "--unixsocket", f"{sockets}/socket", "--dir", str(state)]
        command += ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-min-size", "1mb"]
        serve([*command, "--auto-aof-rewrite-percentage", "30"], self.base.dbsize)

    def write(self, number: int) -> None:
        self.base.pipeline().rpush("numbers", number).hset("slots", slot_of(number), content_of(number)).execute()

    def numbers(self) -> Iterable[int]:
        return map(int, self.base.lrange("numbers", 0, -1))

    def slots(self) -> dict[int, bytes]:
        return {int(slot): content for slot, content in self.base.hgetall("slots").items()}

    def check(self) -> None:
        run("redis-check-aof", self.manifest)


DATABASES: dict[str, Callable[[Path, str], Database]] = {
    "postgres": Postgres,
    "mariadb": Mariadb,
    "sqlite-wal": lambda state, _: Sqlite(state, "wal"),
    "sqlite-rollback": lambda state, _: Sqlite(state, "delete"),
    # The removal of the journal is the commit. Only with EXTRA, which is not the default, does SQLite sync that removal.
    "sqlite-extra": lambda state, _: Sqlite(state, "delete", is_extra=True),
    "lmdb": lambda state, _: Lmdb(state),
    "redis": Redis,
}


def examine(database: Database) -> int:
    """The number of the last write. Raises unless the database holds exactly the writes up to that one."""
    database.check()
    numbers = sorted(database.numbers())
    last = numbers[-1] if numbers else 0
    if numbers != list(range(1, last + 1)):
        raise RuntimeError(f"the last write is {last}, and the list has {len(numbers)} entries")
    found, due = database.slots(), {slot_of(number): content_of(number) for number in numbers[-SLOTS:]}
    if wrong := [slot for slot in found.keys() | due.keys() if found.get(slot) != due.get(slot)]:
        raise RuntimeError(f"after write {last}, {len(wrong)} rows have a wrong content, such as {wrong[:5]}")
    return last


def acknowledged_in(notes: Path) -> int:
    return int((notes / "acknowledged").read_bytes() or 0)


def be_alone(notes: Path) -> None:
    """Notes a fault if this writer runs after the next one has started. It may still exist then, but only paused."""
    alive, mark = os.open(notes / "alive", os.O_RDWR), os.urandom(8).hex().encode()
    os.pwrite(alive, mark, 0)

    def watch() -> None:
        while os.pread(alive, len(mark), 0) == mark:
            time.sleep(0.01)
        (notes / "faults").write_text("the service has started while its former processes ran\n")

    threading.Thread(target=watch, daemon=True).start()


def write_for_ever(name: str, state: Path, notes: Path) -> None:
    be_alone(notes)
    # A container begins as root, like the well-known images of these servers.
    if name in USERS and os.geteuid() == 0:
        user = pwd.getpwnam(USERS[name])
        os.chown(state, user.pw_uid, user.pw_gid)
        os.setgroups([])
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
    known = acknowledged_in(notes)
    database = DATABASES[name](state, tempfile.mkdtemp(dir=notes))
    number = examine(database)
    acknowledged = os.open(notes / "acknowledged", os.O_WRONLY)
    # A write that was found but never confirmed may be unsynced.
    os.pwrite(acknowledged, b"%012d" % min(known, number), 0)
    with open(notes / "starts", "a") as file:
        print(json.dumps({"found": number, "lost": max(0, known - number)}), file=file)
    while True:
        number += 1
        database.write(number)
        os.pwrite(acknowledged, b"%012d" % number, 0)


def main() -> None:
    name, state, notes = sys.argv[1], Path(sys.argv[2]).absolute(), Path(sys.argv[3])
    try:
        write_for_ever(name, state, notes)
    except Exception:
        # Damage stays, so a later start finds it.
        if (notes / "disk-is-full").exists():
            raise
        # In a power cut, the database may die a moment before its writer.
        time.sleep(1)
        with open(notes / "faults", "a") as file:
            traceback.print_exc(file=file)
        # A restart could repair what is to be looked at.
        threading.Event().wait()


if __name__ == "__main__":
    main()
