"""Echoes TCP and UDP on the ports `echo` and `plain`, and on loopback only on `local`. Resets after `break`."""
import os, socket, struct, threading

def start(work, *args):
    threading.Thread(target=work, args=args).start()

def echo(client):
    with client:
        while data := client.recv(65536):
            client.sendall(data)
            if data == b"break":
                return client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

def tcp(address):
    server = socket.create_server(address)
    while True:
        start(echo, server.accept()[0])

def udp(address):
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(address)
    while True:
        server.sendto(*server.recvfrom(65536))

for name, host in [("ECHO", "0.0.0.0"), ("PLAIN", "0.0.0.0"), ("LOCAL", "127.0.0.1")]:
    for serve in [tcp, udp]:
        start(serve, (host, int(os.environ["PORT_" + name])))
threading.Event().wait()
