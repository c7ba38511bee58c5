package edits

import (
	"testing"

	"github.com/stretchr/testify/require"
	generator "google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/test/edits/internal/series"
)

func TestEditsBehindPointersKeepThePast(t *testing.T) {
	slowtest.Mark(t)
	runGenerated(t, series.Source(testcluster.Seed(t), *seriesCount, *rollouts, series.BehindPointers))
}

func TestEditsOfMessagesKeepThePast(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	runGenerated(t, series.Source(seed, *seriesCount, *rollouts, series.InMessages), goSourceOf(t, series.Messages(seed, *seriesCount)))
}

// goSourceOf returns what protoc-gen-go writes for a file.
func goSourceOf(t *testing.T, file *descriptorpb.FileDescriptorProto) string {
	plugin, err := protogen.Options{}.New(&pluginpb.CodeGeneratorRequest{
		FileToGenerate: []string{file.GetName()}, ProtoFile: []*descriptorpb.FileDescriptorProto{file},
	})
	require.NoError(t, err)
	source, err := generator.GenerateFile(plugin, plugin.Files[0]).Content()
	require.NoError(t, err)
	return string(source)
}
