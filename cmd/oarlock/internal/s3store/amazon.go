package s3store

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// amazonTransport corrects the host of a request to Amazon, and signs the request again. The S3 library replaces Amazon's
// hosts with those of its own table, and uses defaultRegion's host for a region that the table lacks.
type amazonTransport struct {
	next   http.RoundTripper
	named  *url.URL // the endpoint that the user has set, or nil
	bucket string
	keys   *credentials.Credentials
}

// defaultRegion is the region of s3.amazonaws.com.
const defaultRegion = "us-east-1"

var signedRegion = regexp.MustCompile(`/([^/]+)/s3/aws4_request`)

// host returns the right host for a bucket's region. chosen is the library's choice. A named endpoint of another region
// is not used, because it cannot serve the bucket.
func (t amazonTransport) host(chosen, region string) string {
	switch {
	case t.named != nil && cmp.Or(s3utils.GetRegionFromURL(*t.named), defaultRegion) == region:
		return t.named.Host
	case region != defaultRegion && chosen == "s3.dualstack."+defaultRegion+".amazonaws.com":
		return regionalHost(region)
	}
	return chosen
}

func regionalHost(region string) string { return "s3." + region + ".amazonaws.com" }

// RoundTrip implements http.RoundTripper.
func (t amazonTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	region := signedRegion.FindStringSubmatch(r.Header.Get("Authorization"))
	chosen := strings.TrimPrefix(r.URL.Host, t.bucket+".")
	if region == nil || t.host(chosen, region[1]) == chosen {
		return t.next.RoundTrip(r)
	}
	keys, err := t.keys.GetWithContext(nil)
	if err != nil {
		if r.Body != nil {
			err = errors.Join(err, r.Body.Close())
		}
		return nil, err
	}
	r = r.Clone(r.Context())
	r.Host = strings.TrimSuffix(r.URL.Host, chosen) + t.host(chosen, region[1])
	r.URL.Host = r.Host
	return t.next.RoundTrip(signer.SignV4(*r, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region[1]))
}
