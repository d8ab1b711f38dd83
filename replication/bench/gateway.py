"""A sensor gateway whose memory is part of the corpus. Each line of input says how many readings arrive."""

import collections
import json
import random
import sys

import numpy

rng, noise = random.Random(int(sys.argv[1])), numpy.random.default_rng(int(sys.argv[1]))
sensors = [{"name": f"sensor-{number}", "count": 0, "last": 20.0} for number in range(20_000)]
rings = numpy.zeros((2000, 512), numpy.float32)
recent = collections.OrderedDict()
scene = noise.integers(-2, 3, (240, 320)).cumsum(axis=1).astype(numpy.uint8)
frames = numpy.zeros((32, 240, 320), numpy.uint8)
serial = 0

for line in sys.stdin:
    for _ in range(int(line)):
        serial += 1
        number = rng.randrange(len(sensors))
        sensor = sensors[number]
        sensor["count"] += 1
        sensor["last"] = round(sensor["last"] + rng.gauss(0, 1), 2)
        rings[number % 2000, serial // 200 % 512] = sensor["last"]
        recent[serial] = json.dumps(sensor)
        if len(recent) > 50_000:
            recent.popitem(last=False)
        if serial % 1000 == 0:
            frames[serial // 1000 % 32] = scene + noise.integers(0, 8, scene.shape, numpy.uint8)
    print("done", flush=True)
