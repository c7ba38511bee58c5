// Package spelling suggests corrections for mistyped words.
package spelling

import (
	"strings"

	"github.com/agnivade/levenshtein"
)

// closestWord returns the known word that is most similar to a mistyped one, or "" if none is similar enough.
func closestWord(word string, known []string) string {
	best, distance := "", len(word)/3+2
	for _, k := range known {
		if d := levenshtein.ComputeDistance(strings.ToLower(word), k); d < distance {
			best, distance = k, d
		}
	}
	return best
}

// DidYouMean returns a suggestion to append to an error about an unknown word, or "" if there is none.
func DidYouMean(word string, known []string) string {
	if k := closestWord(word, known); k != "" {
		return "; did you mean \"" + k + "\"?"
	}
	return ""
}
