package s3store

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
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
	// An exchange has as many attempts as a request to the bucket. The pause between them grows by attemptPause.
	attemptsMax  = 3
	attemptPause = 200 * time.Millisecond
	// renewalPause is how long keys that are still valid are used after a failed renewal.
	renewalPause     = 30 * time.Second
	responseBytesMax = 1 << 20
)

// validSessionName matches the names that the token service accepts.
var validSessionName = regexp.MustCompile(`^[\w+=,.@-]{2,64}$`)

// webIdentity exchanges the token in a file for temporary keys of a role. It renews them after four fifths of their lifetime,
// and reads the file each time, because Kubernetes replaces the token.
type webIdentity struct {
	credentials.Expiry
	client                                 *http.Client
	endpoint, role, sessionName, tokenFile string

	keys     credentials.Value // from the latest successful exchange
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
	if _, err := readToken(path); err != nil {
		return nil, err
	}
	client := &http.Client{
		Transport: transport, Timeout: exchangeTimeout,
		// A redirect would send the token to a host that the user has not chosen.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	name := getenv("AWS_ROLE_SESSION_NAME")
	if !validSessionName.MatchString(name) { // A label is no reason to stop an archiver.
		name = strconv.FormatInt(time.Now().UnixNano(), 10)
	}
	return credentials.New(&webIdentity{client: client, endpoint: endpoint, role: role, sessionName: name, tokenFile: path}), nil
}

func readToken(path string) (string, error) {
	token, err := smallfile.Read(path, tokenBytesMax)
	if err != nil {
		// Do not wrap err: callers take fs.ErrNotExist for a missing object.
		return "", fmt.Errorf("cannot read %s: %s", tokenFileVariable, err.Error())
	}
	return strings.TrimSpace(string(token)), nil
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
func (p *webIdentity) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	if p.failure != nil && time.Since(p.failedAt) < exchangePause {
		return credentials.Value{}, p.failure
	}
	err := p.exchangeWithRetries()
	switch {
	case err == nil:
		p.SetExpiration(p.keys.Expiration, credentials.DefaultExpiryWindow)
	case time.Until(p.keys.Expiration) > 2*renewalPause:
		p.SetExpiration(time.Now().Add(renewalPause), 0)
	default:
		p.failure, p.failedAt = fmt.Errorf("cannot get the keys of the role %s from %s: %w", p.role, p.endpoint, err), time.Now()
		return credentials.Value{}, p.failure
	}
	return p.keys, nil
}

// exchangeWithRetries retries every failure. Even a refusal can pass, for example if the token was just being replaced. A
// silent service gets only two attempts, because the caller cannot cancel them.
func (p *webIdentity) exchangeWithRetries() error {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		err := p.exchange()
		if err == nil || attempt == attemptsMax || time.Since(began) >= 2*exchangeTimeout {
			return err
		}
		time.Sleep(time.Duration(attempt) * attemptPause)
	}
}

// exchange makes one request, and sets p.keys if it succeeds. The S3 library's own request cannot name the session.
func (p *webIdentity) exchange() error {
	token, err := readToken(p.tokenFile)
	if err != nil {
		return err
	}
	response, err := p.client.PostForm(p.endpoint, url.Values{
		"Action": {"AssumeRoleWithWebIdentity"}, "Version": {credentials.STSVersion},
		"RoleArn": {p.role}, "RoleSessionName": {p.sessionName}, "WebIdentityToken": {token},
	})
	if err != nil {
		return err
	}
	defer response.Body.Close() //nolint:errcheck // it is only read
	body := xml.NewDecoder(io.LimitReader(response.Body, responseBytesMax))
	if response.StatusCode != http.StatusOK {
		return exchangeError(response.StatusCode, body)
	}
	var granted credentials.AssumeRoleWithWebIdentityResponse
	if err := body.Decode(&granted); err != nil {
		return fmt.Errorf("cannot read its response: %w", err)
	}
	keys := granted.Result.Credentials
	if keys.AccessKey == "" || keys.SecretKey == "" {
		return errors.New("its response has no keys")
	}
	p.keys = credentials.Value{
		AccessKeyID: keys.AccessKey, SecretAccessKey: keys.SecretKey, SessionToken: keys.SessionToken,
		Expiration: keys.Expiration, SignerType: credentials.SignatureV4,
	}
	return nil
}

// exchangeError describes an error response. It leaves out the service's text, which can quote the token.
func exchangeError(status int, body *xml.Decoder) error {
	var failure struct {
		Code   string `xml:"Error>Code"`
		S3Code string `xml:"Code"` // Some services respond in the format of S3.
	}
	err := body.Decode(&failure)
	switch code := cmp.Or(failure.Code, failure.S3Code); {
	case err != nil || code == "":
		return fmt.Errorf("it responded with the HTTP status %d", status)
	case status >= http.StatusInternalServerError, status == http.StatusTooManyRequests, code == "IDPCommunicationError", code == "Throttling":
		return fmt.Errorf("it responded with %.64q; try again later", code)
	default:
		return fmt.Errorf("it responded with %.64q; check that the role trusts the token", code)
	}
}
