package rules

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// topicRow matches a row of the table of topics in a package's doc.go.
var topicRow = regexp.MustCompile(`(?m)^//\t([a-z]+(?:, [a-z]+)*) {2,}\S`)

func TestEveryFileOfTheServerAndTheReplicaBeginsWithATopic(t *testing.T) {
	for _, pkg := range []string{"server", replicaPackage} {
		checkTopics(t, pkg)
	}
}

func checkTopics(t *testing.T, pkg string) {
	docFile := pkg + "/doc.go"
	var topics, found []string
	files := make(map[string][]string) // by prefix
	for _, s := range sources(t) {
		switch {
		case s.path == docFile:
			for _, row := range topicRow.FindAllSubmatch(s.content, -1) {
				topics = append(topics, strings.Split(string(row[1]), ", ")...)
			}
		case s.pkg == pkg && !s.test:
			prefix, _, _ := strings.Cut(strings.TrimSuffix(path.Base(s.path), ".go"), "_")
			files[prefix] = append(files[prefix], s.path)
		}
	}
	for _, topic := range topics {
		if len(files[topic]) == 0 {
			t.Errorf("%s lists the topic %s, which has no file", docFile, topic)
		}
		delete(files, topic)
	}
	for _, names := range files {
		found = append(found, names...)
	}
	slices.Sort(found)
	report(t, "begin the name with one of the topics in "+docFile, found)
}
