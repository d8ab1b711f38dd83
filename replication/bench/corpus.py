"""Makes the corpus: sets of consecutive states of real programs. State N of a set is the folder SET/N."""

import contextlib
import glob
import os
import random
import shutil
import signal
import sqlite3
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PAGE = os.sysconf("SC_PAGE_SIZE")
BLOCK = max(16384, PAGE)
DEBIAN = "libc6 libssl3 openssl perl-base python3.11-minimal libpython3.11-stdlib git curl libcurl4 systemd".split()
PYPI = [
    "numpy==2.2.5 django==5.1.8 sqlalchemy==2.0.38 requests==2.31.0".split(),
    "numpy==2.2.6 django==5.2.1 sqlalchemy==2.0.41 requests==2.32.3".split(),
]


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def dump_memory(pid, folder):
    """Writes the private pages of a child as a board keeps them: each page in a block, at the place of its address."""
    folder.mkdir()
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    blocks = {}
    with open(f"/proc/{pid}/mem", "rb", 0) as memory, open(f"/proc/{pid}/pagemap", "rb", 0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, rights = line.split()[:2]
            if rights != "rw-p":
                continue
            start, end = (int(number, 16) for number in span.split("-"))
            flags = os.pread(pagemap.fileno(), (end - start) // PAGE * 8, start // PAGE * 8)
            for address, (flag,) in zip(range(start, end, PAGE), struct.iter_unpack("Q", flags)):
                if flag >> 62:  # present or swapped
                    block = blocks.setdefault(address // BLOCK, bytearray(BLOCK))
                    block[address % BLOCK : address % BLOCK + PAGE] = os.pread(memory.fileno(), PAGE, address)
    os.kill(pid, signal.SIGCONT)
    (folder / "pages.img").write_bytes(b"".join(blocks.values()))


def sentences(rng):
    """A function that makes text of so many words. Some words are much more frequent than others."""
    words = ["".join(rng.choices("eeettaaooinnsshrdlcumwfgypb", k=rng.randint(2, 10))) for _ in range(5000)]
    return lambda count: " ".join(words[int(5000 ** rng.random()) - 1] for _ in range(count))


def redis(out, work, rng):
    text, socket = sentences(rng), work / "socket"

    def store(key):
        return f"""SET user:{key} '{{"id":{key},"token":"{rng.getrandbits(64):x}","note":"{text(45)}"}}'"""

    def command():
        key = rng.randrange(105_000)
        others = [f"GET user:{key}", f"INCR hits:{key % 3000}", f"ZADD top {rng.randrange(9999)} u{key}"]
        return rng.choice([store(key), f"LPUSH queue:{key % 20} '{text(6)}'", *others])

    options = ["--port", "0", "--unixsocket", socket, "--save", "", "--logfile", work / "log"]
    with running("redis-server", *options, cwd=work) as server:
        while not socket.exists() and server.poll() is None:
            time.sleep(0.1)
        for number, count in enumerate([0, 100, 1000, 4000]):
            lines = [command() for _ in range(count)] or map(store, range(100_000))
            run("redis-cli", "-s", socket, "--pipe", input="\r\n".join(lines) + "\r\n")
            dump_memory(server.pid, out / str(number))


def python(out, work, rng):
    pip(work, PYPI[0][:1])
    program = [sys.executable, Path(__file__).with_name("gateway.py"), str(rng.getrandbits(32))]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with running(*program, env={**os.environ, "PYTHONPATH": str(work)}, **pipes) as gateway:
        for number, readings in enumerate([100_000, 300, 2000, 8000]):
            print(readings, file=gateway.stdin, flush=True)
            gateway.stdout.readline()
            dump_memory(gateway.pid, out / str(number))


def sqlite(out, work, rng):
    text, db = sentences(rng), sqlite3.connect(work / "shop.db")
    db.executescript("""PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF;
        CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER, cents INTEGER, status TEXT, note TEXT);
        CREATE INDEX by_customer ON orders (customer)""")

    def insert():
        row = (rng.randrange(20_000), rng.randrange(100_000), text(rng.randint(10, 50)))
        db.execute("INSERT INTO orders VALUES (NULL, ?, ?, 'new', ?)", row)

    for _ in range(200_000):
        insert()
    db.commit()
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    for number, transactions in enumerate([400, 50, 400, 1500]):
        for _ in range(transactions):
            insert()
            db.execute("UPDATE orders SET status = 'shipped' WHERE id = ?", [rng.randrange(200_000)])
            if rng.random() < 0.2:
                db.execute("DELETE FROM orders WHERE id = ?", [rng.randrange(200_000)])
            db.commit()
        run("cp", "-a", work, out / str(number))
    db.close()


def postgres(out, work, rng):
    programs, data = Path(max(glob.glob("/usr/lib/postgresql/*/bin"))), work / "data"
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(work, user)

    def pg(program, *words):
        env = {"PGHOST": str(work), "PGDATABASE": "postgres"}
        run(programs / program, *words, user=user, cwd=work, env=env, stderr=subprocess.STDOUT)

    pg("initdb", "--no-sync", data)
    pg("pg_ctl", "start", "-D", data, "-l", work / "log", "-o", f"-h '' -k {work} -F -c autovacuum=off")
    try:
        pg("pgbench", "-i", "-s", "3")
        for number, transactions in enumerate([1000, 100, 1000, 3000]):
            pg("pgbench", "-n", "-t", str(transactions), f"--random-seed={rng.getrandbits(31)}")
            pg("psql", "-c", "CHECKPOINT")
            run("cp", "-a", data, out / str(number))
    finally:
        pg("pg_ctl", "stop", "-D", data, "-m", "immediate")


def debian(out, work, _rng):
    """The oldest and the newest version of each package that apt knows."""
    for package in DEBIAN:
        lines = run("apt-cache", "madison", package).splitlines()
        versions = [line.split("|")[1].strip() for line in lines if line.endswith("Packages")]
        for number, version in enumerate([versions[-1], versions[0]]):
            run("apt-get", "-qq", "-o", "APT::Sandbox::User=root", "download", f"{package}={version}", cwd=work)
            (archive,) = work.glob("*.deb")
            run("dpkg-deb", "-x", archive, out / str(number))
            archive.unlink()


def pip(target, packages):
    run(sys.executable, "-m", "pip", "install", "-qq", "--no-deps", "--no-compile", "--target", target, *packages)


def pypi(out, _work, _rng):
    for number, packages in enumerate(PYPI):
        pip(out / str(number), packages)


def log(out, work, rng):
    """An access log with generated lines."""
    text, now = sentences(rng), 1_700_000_000
    for number, lines in enumerate([200_000, 20, 1000, 10_000]):
        with open(work / "access.log", "a") as file:
            for _ in range(lines):
                now += rng.expovariate(5)
                stamp = time.strftime("%d/%b/%Y:%H:%M:%S +0000", time.gmtime(now))
                agent = rng.choice(["curl/7.88.1", "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0"])
                answer = f"{rng.choice([200] * 8 + [304, 404])} {rng.randrange(20_000)}"
                request = f"GET /{text(2).replace(' ', '/')} HTTP/1.1"
                file.write(f'192.0.2.{rng.randrange(255)} - - [{stamp}] "{request}" {answer} "-" "{agent}"\n')
        run("cp", "-a", work, out / str(number))


SETS = {make.__name__: make for make in [redis, python, sqlite, postgres, debian, pypi, log]}


def states(folder, name, seed):
    """The states of a set, oldest first. Makes the set unless it is in the folder."""
    done, unfinished = folder / name, folder / f"{name}.unfinished"
    if not done.exists():
        print(f"making the states of {name}", file=sys.stderr)
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        with tempfile.TemporaryDirectory() as work:
            SETS[name](unfinished, Path(work), random.Random(seed))
        unfinished.rename(done)
    return sorted(done.glob("[0-9]"))
