package appname

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

// Claim is what a replica reports about its application in every message.
type Claim struct {
	// Names has the program's name, followed by the other names that the replica admits.
	Names []string
	// Recorded is true if the store has a record. The recorded name is then the last of Names.
	Recorded bool
	// Witness is true if the replica is a witness. Its Names are not sent, so every application admits it.
	Witness bool
}

// Claim returns the claim of a replica that runs the program on a store with the given record. Once the store has
// recorded the program's own name, the replica admits no former name.
func (p Program) Claim(r *Record) Claim {
	if p.Witness && r == nil {
		return Claim{Witness: true}
	}
	c := Claim{Names: p.Names(), Recorded: r != nil, Witness: p.Witness}
	if r != nil {
		c.Names = slices.Compact([]string{p.Name, r.Name})
	}
	for i := range c.Names {
		c.Names[i] = shorten(c.Names[i])
	}
	return c
}

// RecordedBy returns the name that a peer's store has recorded. ok is false if the peer has no record, or if the program
// does not accept the name.
func (p Program) RecordedBy(peer Claim) (name string, ok bool) {
	if !peer.Recorded {
		return "", false
	}
	for _, name := range p.Names() {
		if shorten(name) == peer.Names[len(peer.Names)-1] {
			return name, true
		}
	}
	return "", false
}

// Match reports whether two replicas may work together, given the Names of their claims. The relation is symmetric, so
// both reach the same verdict. An empty list, as from an older version, matches everything.
func Match(a, b []string) bool {
	return len(a) == 0 || len(b) == 0 || slices.Contains(a, b[0]) || slices.Contains(b, a[0])
}

// Admits reports whether a replica with this claim may work with a peer. A witness trusts a peer whose own store has
// checked its program, because the witness may have missed a renaming.
func (c Claim) Admits(peer Claim) bool {
	return c.Witness && peer.Recorded || Match(c.Names, peer.Names)
}

// nameBytesMax is the longest name in a Claim.
const nameBytesMax = 128

// shorten makes a name fit into nameBytesMax bytes: if the name is longer, a hash replaces its end. Long names cannot
// be refused, because backups have always allowed them.
func shorten(name string) string {
	if len(name) <= nameBytesMax {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s...%x", strings.ToValidUTF8(name[:nameBytesMax-32], ""), sum[:12])
}

// An encoded claim begins with one of these bytes. The names follow, each with a one-byte length prefix.
const (
	claimUnrecorded = 1
	claimRecorded   = 2
)

// witnessClaim is the whole encoded claim of a witness. Earlier releases read it as the zero Claim.
const witnessClaim = "\x03"

// Encode returns the value of raft.Message.Application.
func (c Claim) Encode() string {
	if c.Witness {
		return witnessClaim
	}
	b := []byte{claimUnrecorded}
	if c.Recorded {
		b[0] = claimRecorded
	}
	for _, name := range c.Names {
		b = append(append(b, byte(len(name))), name...)
	}
	return string(b)
}

// DecodeClaim reads what Encode wrote. For an empty or unknown encoding it returns the zero Claim.
func DecodeClaim(s string) (c Claim) {
	if s == witnessClaim {
		return Claim{Witness: true}
	}
	if len(s) < 2 || s[0] != claimUnrecorded && s[0] != claimRecorded {
		return Claim{}
	}
	for c.Recorded, s = s[0] == claimRecorded, s[1:]; s != ""; {
		end := 1 + int(s[0])
		if end > len(s) {
			return Claim{}
		}
		c.Names, s = append(c.Names, s[1:end]), s[end:]
	}
	return c
}
