package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// soakHistory records the clients' calls and results for each key. Every write appends a unique word to its key's
// value, so the final value shows which writes were lost or executed twice, and their order.
type soakHistory struct {
	began time.Time
	mu    sync.Mutex
	keys  []*soakKey
	calls int
}

// soakKey is one key with its calls.
type soakKey struct {
	name  string
	calls []soakCall
}

// soakCall is one recorded call. A call with an empty word is a read.
type soakCall struct {
	client       int
	word         string
	began, ended time.Duration
	err          error
	length       int    // the length of the value after the call
	hash         uint64 // the hash of the value, for a read
}

// A new key replaces the oldest open key every soakKeyCalls calls. soakKeysOpen keys accept writes at a time.
const (
	soakKeyCalls = 100
	soakKeysOpen = 4
)

// pickKey chooses one of the open keys, or occasionally an old key, which the caller may only read.
func (h *soakHistory) pickKey(r *rand.Rand) (k *soakKey, old bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.calls++
	for len(h.keys) < soakKeysOpen+h.calls/soakKeyCalls {
		h.keys = append(h.keys, &soakKey{name: fmt.Sprintf("soak/%06d", len(h.keys))})
	}
	if closed := len(h.keys) - soakKeysOpen; closed > 0 && r.IntN(30) == 0 {
		return h.keys[r.IntN(closed)], true
	}
	return h.keys[len(h.keys)-1-r.IntN(soakKeysOpen)], false
}

// add records a completed call.
func (h *soakHistory) add(k *soakKey, c soakCall) {
	h.mu.Lock()
	defer h.mu.Unlock()
	k.calls = append(k.calls, c)
}

func (h *soakHistory) now() time.Duration { return time.Since(h.began) }

// write appends a word to a key and records the call.
func (h *soakHistory) write(ctx context.Context, cl *client.Client, number int, k *soakKey, word string) error {
	c := soakCall{client: number, word: word, began: h.now()}
	result, err := cl.Propose(ctx, kv.Append([]byte(k.name), []byte(word)))
	if err == nil {
		c.length, err = kv.DecodeAppend(result)
	}
	c.ended, c.err = h.now(), err
	h.add(k, c)
	return err
}

// read reads a key and records the call. A failed read is not recorded, because it says nothing about the state.
func (h *soakHistory) read(ctx context.Context, cl *client.Client, number int, k *soakKey) (value string, err error) {
	c := soakCall{client: number, began: h.now()}
	result, err := cl.Query(ctx, kv.Get([]byte(k.name)))
	if err != nil {
		return "", err
	}
	b, _, err := kv.DecodeGet(result)
	if err != nil {
		return "", err
	}
	c.ended, c.length, c.hash = h.now(), len(b), extendHash(emptyValueHash, string(b))
	h.add(k, c)
	return string(b), nil
}

var emptyValueHash = fnv.New64a().Sum64()

// extendHash adds text to an FNV-1a hash.
func extendHash(sum uint64, text string) uint64 {
	for i := range len(text) {
		sum = (sum ^ uint64(text[i])) * 1099511628211
	}
	return sum
}

// soakValue represents a key's value in the linearizability checker.
type soakValue struct {
	length int
	hash   uint64
}

// soakModel is the sequential specification of a key to which words are appended.
var soakModel = porcupine.Model{
	Init: func() any { return soakValue{hash: emptyValueHash} },
	Step: func(state, input, output any) (bool, any) {
		s, word, out := state.(soakValue), input.(string), output.(soakValue)
		if word == "" {
			return out == s, s
		}
		s = soakValue{s.length + len(word), extendHash(s.hash, word)}
		return out.length == 0 || out.length == s.length, s
	},
}

// soakCheckTimeout limits the linearizability check of one key.
const soakCheckTimeout = 20 * time.Second

// check verifies a key's calls against its final value. A write with an unknown outcome counts as not executed if its
// word is not in that value.
func (k *soakKey) check(last string) error {
	words := make(map[string]int)
	for _, w := range strings.SplitAfter(last, ";") {
		words[w]++
	}
	delete(words, "")
	history := make([]porcupine.Operation, 0, len(k.calls))
	for _, c := range k.calls {
		o := porcupine.Operation{
			ClientId: c.client, Input: c.word, Output: soakValue{c.length, c.hash},
			Call: int64(c.began), Return: int64(c.ended),
		}
		if c.word != "" {
			n := words[c.word]
			delete(words, c.word)
			switch unknown := errors.Is(c.err, client.ErrUnknown); {
			case n > 1:
				return fmt.Errorf("%s: %q was executed %d times", k.name, c.word, n)
			case n == 0 && c.err == nil:
				return fmt.Errorf("%s: %q was acknowledged after %v, and is lost", k.name, c.word, c.ended)
			case n == 0:
				continue
			case c.err != nil && !unknown:
				return fmt.Errorf("%s: %q was executed, and its client was told that it was not: %w",
					k.name, c.word, c.err)
			case unknown:
				o.Return, o.Output = math.MaxInt64, soakValue{}
			}
		}
		history = append(history, o)
	}
	for w := range words {
		return fmt.Errorf("%s: it has %q, which nobody has written", k.name, w)
	}
	switch porcupine.CheckOperationsTimeout(soakModel, history, soakCheckTimeout) {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("%s: %w", k.name, errSoakUnchecked)
	}
	return fmt.Errorf("%s: no order explains what its clients were told, a stale read most likely:\n%s", k.name, k)
}

var errSoakUnchecked = errors.New("the search for an order took too long")

// String lists the calls in the order in which they began.
func (k *soakKey) String() string {
	calls := slices.Clone(k.calls)
	slices.SortFunc(calls, func(a, b soakCall) int { return int(a.began - b.began) })
	var b strings.Builder
	for _, c := range calls {
		what := "reads"
		if c.word != "" {
			what = "writes " + c.word
		}
		fmt.Fprintf(&b, "  %12v to %12v  client %d %s: %d bytes, %016x %v\n",
			c.began, c.ended, c.client, what, c.length, c.hash, c.err)
	}
	return b.String()
}
