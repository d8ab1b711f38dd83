"""A router that answers a lease time with UPnP error 725. It prints its changes, and forwards nothing."""

import re
import socket
import struct
import threading
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

DEVICE = """<root><device><serviceList><service>
<serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType>
<SCPDURL>/actions</SCPDURL><controlURL>/control</controlURL>
</service></serviceList></device></root>"""
ARGUMENTS = "".join(
    f"<argument><name>New{name}</name><direction>in</direction></argument>"
    for name in ["Protocol", "ExternalPort", "LeaseDuration"]
)
ACTIONS = "".join(
    f"<action><name>{name}PortMapping</name><argumentList>{ARGUMENTS}</argumentList></action>"
    for name in ["Add", "Delete"]
)
REFUSAL = """<Fault><detail><UPnPError><errorCode>725</errorCode>
<errorDescription>OnlyPermanentLeasesSupported</errorDescription></UPnPError></detail></Fault>"""


class Router(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        actions = f"<scpd><actionList>{ACTIONS}</actionList></scpd>"
        self.answer(200, actions if self.path == "/actions" else DEVICE)

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["Content-Length"])).decode()
        values = dict(re.findall(r"<New(\w+)>([^<]*)<", request))
        action = "Add" if "AddPortMapping" in request else "Delete"
        if action == "Add" and values["LeaseDuration"] != "0":
            self.answer(500, f"<Envelope><Body>{REFUSAL}</Body></Envelope>")
            return
        print(action.lower(), values["Protocol"], values["ExternalPort"], flush=True)
        self.answer(200, f"<Envelope><Body><{action}PortMappingResponse/></Body></Envelope>")

    def answer(self, status: int, body: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


threading.Thread(target=TCPServer(("", 5000), Router).serve_forever, daemon=True).start()
search = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
search.bind(("", 1900))
group = socket.inet_aton("239.255.255.250") + struct.pack("Ii", 0, socket.if_nametoindex("lan"))
search.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
print("listens", flush=True)
while True:
    _, board = search.recvfrom(9000)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as towards:
        towards.connect(board)
        own = towards.getsockname()[0]
    search.sendto(f"HTTP/1.1 200 OK\r\nLOCATION: http://{own}:5000/\r\n\r\n".encode(), board)
