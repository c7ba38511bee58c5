package parity

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"time"
)

// lastNumber returns the last word of an answer as a number.
func lastNumber(answer string) uint64 { return parseNumber(answer[strings.LastIndex(answer, " ")+1:]) }

func waitForTopic(c *cluster) {
	c.create(1)
	server := c.servers[1]
	server.expect("watch MS 5", "ok")
	server.await("notyet", "ok [1-9].*")
	for range 30 {
		server.expect("add MS 0", "ok 0") // This command marks no topic.
	}
	server.expect("notyet", "ok [1-5]")
	server.expect("add MS 4", "ok 4")
	server.expect("add MS 2", "ok 6")
	server.expect("watched", "ok 6")
	server.expect("watch 50 7", "ok")
	server.expect("watched", "error timeout .*")
	server.expect("watch MS 7", "ok")
	server.expect("close", "ok")
	server.expect("watched", "error failed .*")
	server.exit()
}

func waitAndFollowThroughFailover(c *cluster) {
	c.create(3)
	c.makeLeader(1)
	reader := c.servers[2]
	reader.expect("watch MS 10", "ok")
	reader.expect("follow MS 1", "ok")
	for n, value := 1, 1; n <= 4; n, value = n+1, value+n+1 {
		if n == 3 {
			c.servers[1].kill()
		}
		index := lastNumber(c.servers[3].expect(fmt.Sprint("append MS ", n), fmt.Sprintf("ok %d [1-9].*", value)))
		reader.expect("next", fmt.Sprint("ok ", index, " ", n))
	}
	reader.expect("watched", "ok 10")
	reader.exit()
}

func followMissingIndex(c *cluster) {
	c.settings = append(c.settings, "log.kind=pebble", "snapshots.log_bytes=1KiB", "snapshots.keep_bytes=1KiB")
	c.create(1)
	server := c.servers[1]
	index := lastNumber(server.expect("append MS 1", "ok 1 .*"))
	server.expect(fmt.Sprint("follow 50 ", index+1), "ok")
	server.expect("next", "error timeout .*")
	server.expect(fmt.Sprint("follow MS ", index+1000), "ok")
	server.expect("next", "ok ahead")
	var answer string
	if !poll(func() bool {
		server.expect("append MS "+strings.Repeat("0", 500), "ok 1 .*")
		server.expect("follow MS 1", "ok")
		answer = server.ask("next")
		return !matches("ok [0-9]+ [01]+", answer)
	}) || !matches("ok gone [0-9]+", answer) || lastNumber(answer) < 2 {
		c.t.Fatalf("%s answers %q for the beginning of a log that was cut", server.name, answer)
	}
}

func moveIn(c *cluster) {
	file := filepath.Join(c.dir, "first.backup")
	first := c.launch(1)
	first.expect("export "+file+" 41 9000", "ok")
	first.expect("export "+file+" 7 0", "error failed .*first.backup.*")
	first.expect("restore "+file, "ok")
	if index := lastNumber(first.expect("append MS 1", "ok 42 .*")); index <= 9000 {
		c.t.Fatalf("%s continues at index %d after a backup with index 9000", first.name, index)
	}
	c.launch(2).expect(c.joinRequest(1), "ok")
	c.makeLeader(2)
	c.servers[2].await("get MS", "ok 42")
}

func sharePortsAndTags(c *cluster) {
	c.settings = append(c.settings, "program.shared_port=true", "program.tag=one")
	c.create(1)
	c.settings = append(c.settings, "program.tag=two")
	c.launch(2).expect(c.joinRequest(1), "ok")
	c.servers[2].expect("add MS 5", "ok 5")
	c.servers[2].await("profile 1", "ok 1 node-1 one")
	if !poll(func() bool { c.makeLeader(2); return c.servers[1].ask("profile 0") == "ok 2 node-2 two" }) {
		c.t.Fatalf("%s reports the leader as %q", c.servers[1].name, c.servers[1].ask("profile 0"))
	}
	conn, err := net.Dial("tcp", c.address(2))
	must(c.t, err)
	defer conn.Close()
	must(c.t, conn.SetDeadline(time.Now().Add(waitMax)))
	_, err = io.WriteString(conn, "G")
	must(c.t, err)
	if echo, err := io.ReadAll(conn); string(echo) != "G" {
		c.t.Fatalf("the application on %s returned %q, %v", c.servers[2].name, echo, err)
	}
}
