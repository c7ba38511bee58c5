package launch

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

// generatedHeader begins the first line of a generated file. The checksum of the other lines follows.
const generatedHeader = "# The server writes this file at every start, and drops edits: use a settings file. Checksum "

// earlierHeader is the first line of a file that a release without the checksum has generated.
const earlierHeader = "# The server writes this file at every start, from its options."

// generatedFile is the cluster.toml that a start from a list writes for the oarlock command and for Start.
type generatedFile struct {
	dir   datadir.Dir
	edits sync.Map // the note for the path of each edited copy
}

func withChecksum(body string) string {
	return fmt.Sprintf("%s%08x\n%s", generatedHeader, crc32.ChecksumIEEE([]byte(body)), body)
}

// save writes the file. It keeps an edited one, and reports all kept files that have settings which are not in effect.
func (g *generatedFile) save(c *config.Config, logger *slog.Logger) error {
	var body strings.Builder
	if err := c.Encode(&body); err != nil {
		return err
	}
	if g.isEdited(c, body.String()) {
		if err := g.dir.KeepClusterFile(); err != nil {
			return err
		}
		logger.Warn("kept a copy of the generated file, which may have been edited", "file", g.dir.ClusterFile())
	}
	saveErr := g.dir.SaveClusterFile(withChecksum(body.String()))
	copies, err := g.dir.KeptClusterFiles()
	for _, path := range copies {
		if dropped := droppedKeys(path, c, body.String()); dropped != "" {
			note := fmt.Sprintf("a start has overwritten %s, and dropped its values of %s; put those that you need into the "+
				"settings file, restart the server, and delete the copy %s", datadir.ClusterFileName, dropped, path)
			logger.Warn("edits of the generated file have no effect", "note", note)
			g.edits.Store(path, note)
		}
	}
	return errors.Join(saveErr, err)
}

// isEdited reports whether overwriting the file could lose an edit. Without a checksum, the file comes from another way to
// start, from an earlier release or from the operator, and any other value may be an edit.
func (g *generatedFile) isEdited(c *config.Config, encoded string) bool {
	content, err := smallfile.Read(g.dir.ClusterFile(), fileBytesMax)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	if !strings.Contains(string(content), generatedHeader) {
		return droppedKeys(g.dir.ClusterFile(), c, encoded) != ""
	}
	_, body, _ := strings.Cut(string(content), "\n")
	return string(content) != withChecksum(body)
}

// droppedKeys names the keys in which a file differs from c, whose text is encoded. It returns "" if there are none.
func droppedKeys(path string, c *config.Config, encoded string) string {
	content, readErr := smallfile.Read(path, fileBytesMax)
	old, _, parseErr := node.ParseSettings("", content)
	current, _, err := node.ParseSettings("", []byte(encoded))
	if err := errors.Join(readErr, parseErr, err); err != nil {
		return fmt.Sprintf("unknown keys (%s)", smallfile.Excerpt(err.Error()))
	}
	dropped := make(map[string]bool)
	for key, value := range old {
		if strings.HasPrefix(string(content), earlierHeader) && comesFromList(key, old, current) {
			continue
		}
		if inEffect, err := c.Value(key); err != nil || inEffect != value {
			dropped[key] = true
		}
	}
	if strings.Contains(string(content), generatedHeader) { // The file was certainly edited, so a missing key may have been deleted.
		for key := range current {
			if _, kept := old[key]; !kept {
				dropped[key] = true
			}
		}
	}
	// NoBootstrap and InitialBackup decide this key, and no operator can set it.
	maps.DeleteFunc(dropped, func(key string, _ bool) bool { return strings.HasSuffix(key, ".founder") })
	return strings.Join(slices.Sorted(maps.Keys(dropped)), ", ")
}

// comesFromList reports whether a change of the list of members explains why a key of the old file differs.
func comesFromList(key string, old, current map[string]string) bool {
	parts := strings.SplitN(key, ".", 3)
	if len(parts) < 3 || parts[0] != "member" {
		return false
	}
	address := "member." + parts[1] + ".address"
	return current[address] == "" || key == address || parts[2] == "client_address" && old[key] == old[address]
}

// notes returns the reports of save for the copies that the operator has not deleted.
func (g *generatedFile) notes() (notes []string) {
	for path, note := range g.edits.Range {
		if _, err := os.Lstat(path.(string)); !errors.Is(err, fs.ErrNotExist) {
			notes = append(notes, note.(string))
		}
	}
	slices.Sort(notes)
	return notes
}
