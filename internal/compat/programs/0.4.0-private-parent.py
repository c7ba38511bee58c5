"""0.5.0 made relative paths absolute. This server loses the right to search the parent of its folder after its start."""

import os
import tempfile

import oarlock
from oarlock.collections import Dict

NOBODY = 65534
config = oarlock.Config.generate(1, "data", int(os.environ.get("PORT", "4671")))
config["log.segment_bytes"] = "1MiB"
oarlock.format(config, 1)
with oarlock.serve(Dict, config, 1, timeout=120) as files:  # Load all modules, because another user may be unable to.
    files["first"] = 1

os.seteuid(os.geteuid() or NOBODY)  # Root may search every directory.
with tempfile.TemporaryDirectory(dir="/tmp") as parent:
    os.chdir(tempfile.mkdtemp(dir=parent))
    config.write("cluster.toml")
    oarlock.format("cluster.toml", 1)
    with oarlock.serve(Dict, "cluster.toml", 1, timeout=120) as files:
        os.chmod(parent, 0)
        for number in range(12):
            files[str(number)] = bytes(500_000)
        oarlock.node_of(files).server.snapshot(120)
        assert len(files) == 12
    os.chmod(parent, 0o700)
