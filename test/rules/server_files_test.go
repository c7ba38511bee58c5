package rules

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const serverDocFile = "server/doc.go"

// topicRow matches a row of the table of topics in serverDocFile.
var topicRow = regexp.MustCompile(`(?m)^//\t([a-z]+) {2,}\S`)

func TestEveryFileOfTheServerBeginsWithATopic(t *testing.T) {
	var topics, found []string
	files := make(map[string][]string) // by prefix
	for _, s := range sources(t) {
		switch {
		case s.path == serverDocFile:
			for _, row := range topicRow.FindAllSubmatch(s.content, -1) {
				topics = append(topics, string(row[1]))
			}
		case s.pkg == "server" && !s.test:
			prefix, _, _ := strings.Cut(strings.TrimSuffix(path.Base(s.path), ".go"), "_")
			files[prefix] = append(files[prefix], s.path)
		}
	}
	for _, topic := range topics {
		if len(files[topic]) == 0 {
			t.Errorf("%s lists the topic %s, which has no file", serverDocFile, topic)
		}
		delete(files, topic)
	}
	for _, names := range files {
		found = append(found, names...)
	}
	slices.Sort(found)
	report(t, "begin the name with one of the topics in "+serverDocFile, found)
}
