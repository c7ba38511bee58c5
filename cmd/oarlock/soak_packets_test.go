package main

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"time"

	"github.com/stretchr/testify/require"
)

// soakAloneVariable names an environment variable that is set if the soak has a private loopback interface.
const soakAloneVariable = "OARLOCK_SOAK_ALONE"

// soakPackets makes the kernel drop packets at random, including those of clients and TCP acknowledgements.
var soakPackets = []soakKind{{
	name: "lose packets", durationMax: 5 * time.Second,
	whyUnavailable: func(*soak) string {
		if os.Getenv(soakAloneVariable) == "" {
			return "it needs a loopback interface of its own, which `make long RUN=soak` has where `unshare -Urnm` works"
		}
		if out, err := exec.Command("tc", "qdisc", "show", "dev", "lo").CombinedOutput(); err != nil {
			return fmt.Sprintf("tc: %v %s", err, out)
		}
		return ""
	},
	inject: func(s *soak, f soakFault) func() {
		chance := 0.01 + 0.2*f.random
		s.addNote("%.0f%%", 100*chance)
		traffic := func(args ...string) {
			s.t.Helper()
			out, err := exec.Command("tc", args...).CombinedOutput()
			require.NoError(s.t, err, "tc %q: %s", args, out)
		}
		// This classic BPF program loads a random number. If the number is below the limit, it drops the packet (2).
		// Otherwise it takes the default action (-1).
		filter := fmt.Sprintf("4,32 0 0 4294963256,53 1 0 %d,6 0 0 2,6 0 0 4294967295", uint32(chance*math.MaxUint32))
		traffic("qdisc", "add", "dev", "lo", "clsact")
		traffic("filter", "add", "dev", "lo", "egress", "bpf", "direct-action", "bytecode", filter)
		return func() { traffic("qdisc", "del", "dev", "lo", "clsact") }
	},
}}
