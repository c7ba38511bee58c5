package s3store

import (
	"net/http"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7/pkg/signer"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

// recorder answers every request itself, so nothing reaches the network.
type recorder struct{ requests []*http.Request }

func (r *recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	r.requests = append(r.requests, request)
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody, Request: request}, nil
}

func TestRequestsGoToTheNamedHostOrToThatOfTheRegion(t *testing.T) {
	for _, c := range []struct{ endpoint, region, bucket, want string }{
		{"https://s3.eu-west-1.amazonaws.com", "eu-west-1", "logs", "logs.s3.eu-west-1.amazonaws.com"},
		{"http://s3.eu-west-1.amazonaws.com:8080", "eu-west-1", "logs", "logs.s3.eu-west-1.amazonaws.com:8080"},
		{"https://s3.xx-new-9.amazonaws.com", "xx-new-9", "my.logs", "s3.xx-new-9.amazonaws.com"},
		{"https://s3.amazonaws.com", "us-east-1", "logs", "logs.s3.amazonaws.com"},
		{"https://s3.example.com", "xx-new-9", "logs", "s3.example.com"},
		{"", "xx-new-9", "logs", "logs.s3.xx-new-9.amazonaws.com"},
		// These work in release 0.3.0, also on a machine that has only IPv6.
		{"", "eu-west-1", "logs", "logs.s3.dualstack.eu-west-1.amazonaws.com"},
		{"", "cn-north-1", "logs", "logs.s3.dualstack.cn-north-1.amazonaws.com.cn"},
		{"https://s3.amazonaws.com", "eu-south-1", "logs", "logs.s3.dualstack.eu-south-1.amazonaws.com"},
	} {
		bubble.Test(t, func(t *testing.T) { // a signature includes the time
			var sent recorder
			env := environment{"AWS_ENDPOINT_URL": c.endpoint, "AWS_REGION": c.region, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
			s, err := openOn(&sent, Scheme+c.bucket, env.get)
			require.NoError(t, err)
			require.NoError(t, s.Put(t.Context(), "object", strings.NewReader("data"), 4))
			require.Len(t, sent.requests, 1)
			got := sent.requests[0]
			require.Equal(t, []string{c.want, c.want}, []string{got.URL.Host, got.Host})
			require.NotContains(t, got.Header.Get("X-Amz-Content-Sha256"), "STREAMING", "the body would depend on the first signature")
			want := signer.SignV4(*got.Clone(t.Context()), "id", "secret", "", c.region)
			require.Equal(t, want.Header.Get("Authorization"), got.Header.Get("Authorization"))
		})
	}
}
