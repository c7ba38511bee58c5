package monitor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/panics"
)

// withheld stands for a text of the application.
const withheld = "the application has a message, which `oarlock status` or the log shows"

// censor removes the application's texts from messages, because the port has no authentication.
type censor struct {
	texts    []string
	replacer *strings.Replacer
}

// newCensor returns a censor of the given texts, and of those in the errors.
func newCensor(texts []string, errs ...error) censor {
	texts = slices.Concat(texts, panics.PrivateTexts(errs...))
	// The longest come first, so that no text leaves a part of another one behind.
	slices.SortFunc(texts, func(a, b string) int { return cmp.Or(len(b)-len(a), strings.Compare(a, b)) })
	texts = slices.DeleteFunc(slices.Compact(texts), func(text string) bool { return text == "" })
	var pairs []string
	for _, text := range texts {
		pairs = append(pairs, text, withheld)
	}
	return censor{texts, strings.NewReplacer(pairs...)}
}

// censor returns a censor for the server's present problems and notes, and for further errors.
func (h *handler) censor(errs ...error) censor {
	return newCensor(internals.Of(h.server).PrivateTexts(), errs...)
}

// message also cuts off any panic, because one that another server reports arrives as plain text.
func (c censor) message(message string) string {
	if isName := !strings.Contains(message, " "); isName && !slices.Contains(c.texts, message) {
		return message // A very short text must not change a role or an id.
	}
	message = c.replacer.Replace(message)
	if before, _, found := strings.Cut(message, "panic: "); found {
		return before + "panic: " + withheld
	}
	return message
}

// value changes every string in a result of toJSONValue.
func (c censor) value(value any) any {
	switch v := value.(type) {
	case string:
		return c.message(v)
	case []any:
		for i := range v {
			v[i] = c.value(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = c.value(v[key])
		}
	}
	return value
}
