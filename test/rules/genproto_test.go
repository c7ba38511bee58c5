package rules

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// An older genproto makes `go mod tidy` fail in applications that use gRPC. Package internal/genproto has the reason.
func TestModuleRequiresAGenprotoFromAfterItsSplit(t *testing.T) {
	const splitDate = "20230526"
	content, err := os.ReadFile(filepath.Join(moduleRoot(t), "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	found := regexp.MustCompile(`(?m)^\tgoogle\.golang\.org/genproto v0\.0\.0-([0-9]{8})`).FindSubmatch(content)
	if found == nil || string(found[1]) <= splitDate {
		t.Errorf("go.mod must require a google.golang.org/genproto from after %s", splitDate)
	}
}
