package compat

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// This file is the application that wrote testdata/*/orchard*. It must compile against 0.11.0, and behave as it did then.
// It has the defaults of level 3, recursive rows, a time with a zone, and three fills: one finished, one under way, and one
// that waits for the latter.

type (
	// orchard is the second release's state. It adds the fills, and the field that they compute.
	orchard struct {
		Grounds
		Trees                             oarlock.Table[int, tree]
		Plots                             oarlock.Table[int, plot]
		FillTrees, FillPlots, RefillPlots oarlock.Fill
	}
	// Grounds holds the fields that both releases have.
	Grounds struct {
		Planted int
		Harvest time.Time
	}
	tree struct {
		Trunk  branch
		Labels *structpb.Struct
		Fills  string
	}
	branch struct {
		Length int
		Twigs  []branch
		Graft  *branch
		ByName map[string]*branch
	}
	plot struct {
		Size  int
		Fills string
	}
)

const (
	orchardPlots = 120
	labelsText   = `{"kind": "pear", "rows": [1.5, null, {"north": true}, ["deep"]]}`
)

func grownBranch(depth int) branch {
	if depth == 0 {
		return branch{Length: 1}
	}
	twig := grownBranch(depth - 1)
	return branch{Length: depth, Twigs: []branch{twig, {}}, Graft: &twig, ByName: map[string]*branch{"none": nil, "top": {Length: -depth}}}
}

// plant lets some numbers fail after their writes, by an error or a runtime error.
func plant[T any](g *Grounds, trees *oarlock.Table[int, T], n int, row func(branch, *structpb.Struct) T) (int, error) {
	labels := new(structpb.Struct)
	if err := labels.UnmarshalJSON([]byte(labelsText)); err != nil {
		return 0, err
	}
	g.Planted++
	g.Harvest = time.Date(2030, time.September, n, 6, 0, 0, 0, time.FixedZone("CEST", 2*60*60))
	trees.Put(n, row(grownBranch(n%3), labels))
	if n%5 == 3 {
		return 0, errors.New("the soil is frozen")
	}
	return 12 * g.Planted / (4 - n%5), nil
}

func (o *orchard) plant(_ oarlock.Entry, n int) (int, error) {
	return plant(&o.Grounds, &o.Trees, n, func(b branch, labels *structpb.Struct) tree { return tree{b, labels, "planted "} })
}

// plough creates the plots.
func plough[P any](plots *oarlock.Table[int, P], row func(size int) P) (int, error) {
	for n := range orchardPlots {
		plots.Put(n, row(n))
	}
	return plots.Len(), nil
}

func (b *branch) String() string {
	if b == nil {
		return "-"
	}
	var twigs []string
	for i := range b.Twigs {
		twigs = append(twigs, b.Twigs[i].String())
	}
	return fmt.Sprintf("(%d %v %v %v)", b.Length, twigs, b.Graft, b.ByName)
}

func (o *orchard) show([]byte) ([]byte, error) {
	text := fmt.Appendln(nil, o.FillTrees.Done(), o.FillPlots.Done(), o.RefillPlots.Done())
	text = fmt.Appendln(text, o.Planted, o.Harvest)
	for n, row := range o.Trees.All() {
		text = fmt.Appendln(text, n, &row.Trunk, row.Labels.AsMap(), row.Fills)
	}
	for n, row := range o.Plots.All() {
		text = fmt.Append(text, n, row, " ")
	}
	return text, nil
}

// newOrchardModel returns the second release. Each fill appends a word, so a row shows how often it was visited, and in which order.
func newOrchardModel() *oarlock.Model[*orchard, int, int] {
	m := oarlock.NewModel(&orchard{}, (*orchard).plant).Named("orchard")
	oarlock.NewCommand(m, "plough", func(o *orchard, _ oarlock.Entry, _ struct{}) (int, error) {
		return plough(&o.Plots, func(size int) plot { return plot{Size: size} })
	})
	oarlock.NewFill(m, "FillTrees", "Trees", func(_ int, t tree) (tree, error) { return tree{t.Trunk, t.Labels, t.Fills + "filled"}, nil })
	oarlock.NewFill(m, "FillPlots", "Plots", func(_ int, p plot) (plot, error) { return plot{p.Size, p.Fills + "a"}, nil }).BatchRows(3)
	oarlock.NewFill(m, "RefillPlots", "Plots", func(_ int, p plot) (plot, error) { return plot{p.Size, p.Fills + "b"}, nil })
	m.Query = (*orchard).show
	return m
}

// An orchardRecording holds what the release did with a store whose fills it has finished after a restart.
type orchardRecording struct {
	harborRecording
	Feed []string // the marks of the store's commands
}

// marksOfFeed describes the commands up to the last of the calls.
func marksOfFeed(s bankServer, calls []sessionCall) (marks []string) {
	for item, err := range s.Feed(s.ctx, 0, feed.Options{Undone: true}) {
		require.NoError(s.t, err)
		marks = append(marks, fmt.Sprintf("%d refused=%t undone=%t", item.Index, item.Refused, item.Undone))
		if item.Index >= calls[len(calls)-1].Index {
			break
		}
	}
	return marks
}

// continueOrchard restarts a store, retries its calls, lets the fills finish, and executes further commands.
func continueOrchard(t *testing.T, dir string, with settings, calls []sessionCall) (r orchardRecording) {
	model := newOrchardModel()
	machine := model.New()
	s := startHarbor(t, dir, with, machine)
	for _, c := range calls {
		r.Sessions = append(r.Sessions, s.execute(c))
	}
	if len(calls) > 0 {
		r.Feed = marksOfFeed(s, calls)
	}
	testcluster.Wait(t, "the fills finish", func() bool { return strings.HasPrefix(s.state(), "true true true") })
	r.Stored = linesOfState(s)
	for n := 20; n < 25; n++ {
		result, err := s.Propose(s.ctx, model.Encode(n))
		require.NoError(t, err)
		r.Results = append(r.Results, fmt.Sprintf("%q", result))
	}
	r.Final = linesOfState(s)
	require.NoError(t, s.Close())
	r.Schema, r.Hash = machine.(statemachine.Typed).Schema(), machine.(statemachine.Hasher).StateHash()
	return r
}
