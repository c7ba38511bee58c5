package s3store

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/oarlock/oarlock/internal/text/smallfile"
)

const (
	tokenFileVariable = "AWS_WEB_IDENTITY_TOKEN_FILE"
	tokenBytesMax     = 64 << 10
	// exchangeTimeout limits one request to the token service. The S3 library does not let a context cancel it.
	exchangeTimeout = 10 * time.Second
	// exchangePause is how long a failure is returned again without a new request. The archivers of all shards wait in turn
	// for the keys, and would each wait for a timeout.
	exchangePause = time.Second
)

// webIdentity exchanges the token in a file for temporary keys of a role. It renews them after four fifths of their lifetime,
// and reads the file each time, because Kubernetes replaces the token.
type webIdentity struct {
	credentials.STSWebIdentity
	failure  error
	failedAt time.Time
}

// newWebIdentity returns the credentials of the role that the environment names. It makes no network request.
func newWebIdentity(getenv func(string) string, transport http.RoundTripper, s3 *url.URL, region string) (*credentials.Credentials, error) {
	role, path := getenv("AWS_ROLE_ARN"), getenv(tokenFileVariable)
	if role == "" {
		return nil, errors.New("no credentials for S3: " + tokenFileVariable + " is set, but AWS_ROLE_ARN is not")
	}
	endpoint, err := findTokenService(getenv, s3, region)
	if err != nil {
		return nil, err
	}
	readToken := func() (*credentials.WebIdentityToken, error) {
		token, err := smallfile.Read(path, tokenBytesMax)
		if err != nil {
			// Do not wrap err: callers take fs.ErrNotExist for a missing object.
			return nil, fmt.Errorf("cannot read %s: %s", tokenFileVariable, err.Error())
		}
		return &credentials.WebIdentityToken{Token: strings.TrimSpace(string(token))}, nil
	}
	if _, err := readToken(); err != nil {
		return nil, err
	}
	client := &http.Client{
		Transport: transport, Timeout: exchangeTimeout,
		// A redirect would send the token to a host that the user has not chosen.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	exchange := credentials.STSWebIdentity{Client: client, STSEndpoint: endpoint, RoleARN: role, GetWebIDTokenExpiry: readToken}
	return credentials.New(&webIdentity{STSWebIdentity: exchange}), nil
}

// findTokenService returns the URL of the service that exchanges the token (STS). Only a bucket at Amazon has a default,
// because a default could otherwise send one provider's token to another.
func findTokenService(getenv func(string) string, s3 *url.URL, region string) (string, error) {
	if text := getenv("AWS_ENDPOINT_URL_STS"); text != "" {
		_, err := parseEndpoint("AWS_ENDPOINT_URL_STS", text)
		return text, err
	}
	if !s3utils.IsAmazonEndpoint(*s3) {
		return "", errors.New("no credentials for S3: " + tokenFileVariable + " is set, but the bucket is not at Amazon; " +
			"set AWS_ENDPOINT_URL_STS to the service that accepts the token")
	}
	region = cmp.Or(region, s3utils.GetRegionFromURL(*s3), defaultRegion)
	if strings.HasPrefix(region, "cn-") {
		return "https://sts." + region + ".amazonaws.com.cn", nil
	}
	return "https://sts." + region + ".amazonaws.com", nil
}

// Retrieve implements credentials.Provider.
func (p *webIdentity) Retrieve() (credentials.Value, error) { return p.RetrieveWithCredContext(nil) }

// RetrieveWithCredContext implements credentials.Provider. The S3 library does not call it concurrently.
func (p *webIdentity) RetrieveWithCredContext(c *credentials.CredContext) (credentials.Value, error) {
	if p.failure != nil && time.Since(p.failedAt) < exchangePause {
		return credentials.Value{}, p.failure
	}
	keys, err := p.STSWebIdentity.RetrieveWithCredContext(c)
	if refusal, ok := errors.AsType[credentials.ErrorResponse](err); ok { // Leave out the service's text, which can quote the token.
		err = fmt.Errorf("it responded with %.64q; check that the role trusts the token", refusal.STSError.Code)
	} else if err == nil && (keys.AccessKeyID == "" || keys.SecretAccessKey == "") {
		err = errors.New("its response has no keys")
	}
	if err == nil {
		return keys, nil
	}
	p.SetExpiration(time.Time{}, 0) // A response without keys can still have had an expiry.
	p.failure, p.failedAt = fmt.Errorf("cannot get the keys of the role %s from %s: %w", p.RoleARN, p.STSEndpoint, err), time.Now()
	return credentials.Value{}, p.failure
}
