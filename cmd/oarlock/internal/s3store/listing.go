package s3store

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// pageBytesMax limits one page of a listing. A page has at most 1,000 names.
const pageBytesMax = 16 << 20

var errNoListing = errors.New("the S3 server responded to a request for a listing with something else; check the server, and any proxy before it")

// listingTransport fails a request for a page of a listing, unless the response is such a page. S3 can send an error with
// the status 200. The library takes any XML for an empty last page, so a restore would miss the newest objects.
type listingTransport struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t listingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := t.next.RoundTrip(r)
	query := r.URL.Query()
	if err != nil || response.StatusCode != http.StatusOK || !query.Has("list-type") {
		return response, err
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, pageBytesMax))
	if err = errors.Join(err, response.Body.Close()); err != nil {
		return nil, err
	}
	if !isPageAfter(body, query.Get("continuation-token")) {
		return nil, errNoListing
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}

// isPageAfter reports whether a document says that the listing ends, or that it continues with another token.
func isPageAfter(document []byte, token string) bool {
	var page struct{ IsTruncated, NextContinuationToken string }
	if xml.Unmarshal(document, &page) != nil {
		return false
	}
	isTruncated, err := strconv.ParseBool(strings.TrimSpace(page.IsTruncated))
	return err == nil && (!isTruncated || page.NextContinuationToken != token)
}
