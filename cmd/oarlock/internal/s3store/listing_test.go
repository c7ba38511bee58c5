package s3store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
)

// openServed returns a store whose requests go to a handler. Each of its variables ends in white space.
func openServed(t *testing.T, serve http.HandlerFunc) *store {
	web := httptest.NewServer(serve)
	t.Cleanup(web.Close)
	return open(t, "s3://bucket", environment{
		"AWS_ENDPOINT_URL": web.URL + "\n", "AWS_REGION": "local \n", "AWS_ACCESS_KEY_ID": "me\r\n",
		"AWS_SECRET_ACCESS_KEY": testSecret + "\n", "AWS_SESSION_TOKEN": "token\n",
	})
}

func page(name, next string) string {
	return fmt.Sprintf("<ListBucketResult><IsTruncated>%t</IsTruncated><NextContinuationToken>%s</NextContinuationToken>"+
		"<Contents><Key>%s</Key><Size>1</Size></Contents></ListBucketResult>", next != "", next, name)
}

func TestListingIsCompleteOrFails(t *testing.T) {
	list := func(second string) ([]archive.Object, error) {
		return openServed(t, func(w http.ResponseWriter, r *http.Request) {
			body := page("a", "more")
			if r.URL.Query().Has("continuation-token") {
				body = second
			}
			_, err := io.WriteString(w, body)
			assert.NoError(t, err)
		}).List(t.Context(), "")
	}
	listed, err := list(page("b", ""))
	require.NoError(t, err)
	require.Equal(t, []archive.Object{{Name: "a", Bytes: 1}, {Name: "b", Bytes: 1}}, listed)
	_, err = list("<Error><Code>SlowDown</Code></Error>")
	require.ErrorIs(t, err, errNoListing)

	last := page("b", "")
	odd := []string{"<html><body>Sign in</body></html>", "<ListBucketResult/>", "{}", page("b", "more")}
	for n := range len(last) {
		odd = append(odd, last[:n])
	}
	for _, document := range odd {
		require.False(t, isPageAfter([]byte(document), "more"), document)
	}
}

func TestObjectIsMissingOnlyIfTheListingAgrees(t *testing.T) {
	s := openServed(t, func(w http.ResponseWriter, r *http.Request) {
		switch query := r.URL.Query(); {
		case !query.Has("list-type"):
			http.NotFound(w, r)
		case query.Get("prefix") == "unknown":
			w.WriteHeader(http.StatusForbidden)
		default:
			_, err := io.WriteString(w, page("listed", ""))
			assert.NoError(t, err)
		}
	})
	for name, isGone := range map[string]bool{"listed": false, "unknown": false, "list": true} {
		_, err := s.Get(t.Context(), name)
		require.Error(t, err)
		require.Equal(t, isGone, errors.Is(err, fs.ErrNotExist), "%s: %v", name, err)
	}
}
