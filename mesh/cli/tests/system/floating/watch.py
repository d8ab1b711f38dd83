"""Watches an address from another machine on its LAN, until its input ends.

watch.py answers ADDRESS PORT PAGE   asks for a page every 20 ms; prints the longest time without an answer, in seconds
watch.py owners ADDRESS              asks the LAN who has the address every 20 ms; prints how long two machines had it
"""
import asyncio, fcntl, socket, struct, sys, time

STEP = 0.02


async def answers(address, port, page):
    seen, tasks = [time.monotonic()], set()

    async def ask():
        try:
            async with asyncio.timeout(1):
                read, write = await asyncio.open_connection(address, int(port))
                write.write(f"GET {page} HTTP/1.1\r\nHost: any\r\nConnection: close\r\n\r\n".encode())
                if (await read.read(12)).endswith(b"200"):
                    seen.append(time.monotonic())
                write.close()
        except (OSError, TimeoutError):
            pass

    async for _ in ticks():
        task = asyncio.create_task(ask())
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    seen.append(time.monotonic())
    return max(after - before for before, after in zip(seen, seen[1:]))


async def owners(address):
    lan = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0806))
    lan.bind(("cable", 0))
    lan.setblocking(False)
    mac = lan.getsockname()[4]
    own = fcntl.ioctl(lan, 0x8915, struct.pack("256s", b"cable"))[20:24]
    wanted = socket.inet_aton(address)
    question = struct.pack(">5H", 0x0806, 1, 0x0800, 0x0604, 1) + mac + own + bytes(6) + wanted
    shared = 0
    async for _ in ticks():
        them = set()
        try:
            while packet := lan.recv(100):
                if packet[20:22] == b"\0\2" and packet[28:32] == wanted:
                    them.add(packet[22:28])
        except BlockingIOError:
            pass
        shared += len(them) > 1
        lan.send(b"\xff" * 6 + mac + question)
    return shared * STEP


async def ticks():
    end = asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    while not end.done():
        yield
        await asyncio.sleep(STEP)


watch = {"answers": answers, "owners": owners}[sys.argv[1]]
print(f"{asyncio.run(watch(*sys.argv[2:])):.2f}")
