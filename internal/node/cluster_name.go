package node

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/oarlock/oarlock/raft"
)

// ClusterNamed returns the id for a cluster's name. A name that is already an id is used as it is. Stores and certificates
// contain the result, so it must never change.
func ClusterNamed(name string) raft.ClusterID {
	if id, err := raft.ParseClusterID(name); err == nil {
		return id
	}
	sum := sha256.Sum256([]byte("oarlock cluster " + name))
	return raft.ClusterID(sum[:16])
}

// CheckNewClusterName returns an error if somebody who reads the name would type another one, which has another id. Only a
// bootstrap may be refused for that, because an existing cluster cannot change its name.
func CheckNewClusterName(name string) error {
	const refusal = "cannot create a cluster named %+q, because the name has %s, so the same name typed by hand would be another cluster; %s"
	switch {
	case !utf8.ValidString(name):
		return fmt.Errorf(refusal, name, "bytes that are not UTF-8", "type it again")
	case strings.ContainsFunc(name, isInvisible), name != strings.TrimSpace(name):
		return fmt.Errorf(refusal, name, "an invisible character", "remove that character")
	case !norm.NFC.IsNormalString(name):
		return fmt.Errorf(refusal, name, "a decomposed character", fmt.Sprintf("use the composed form, %q", norm.NFC.String(name)))
	}
	return nil
}

// isInvisible reports whether a character shows as nothing, or looks like a space without being one.
func isInvisible(r rune) bool {
	const blankBraille = '\u2800'
	return !unicode.IsPrint(r) || r == blankBraille || unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}
