package s3store

import (
	"encoding/pem"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
)

const testRole = "arn:aws:iam::1:role/archiver"

// mockCloud is a bucket and a token service on one loopback port, with a certificate that the system does not trust.
type mockCloud struct {
	t   *testing.T
	env environment

	mu       sync.Mutex
	exchange http.HandlerFunc
	tokens   []string // the tokens that were sent
	signers  []string // the key id and the session token of each request to the bucket
}

func startMockCloud(t *testing.T) *mockCloud {
	m, dir := &mockCloud{t: t}, t.TempDir()
	server := httptest.NewUnstartedServer(m)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	t.Cleanup(server.Close)
	m.env = environment{
		"HOME": dir, "AWS_REGION": "here", "AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_STS": server.URL, "AWS_ROLE_ARN": testRole,
		tokenFileVariable: filepath.Join(dir, "token"), "AWS_CA_BUNDLE": filepath.Join(dir, "bundle"),
	}
	m.write(tokenFileVariable, testSecret+"\n")
	m.write("AWS_CA_BUNDLE", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	m.answer(grant("key", time.Hour))
	return m
}

func (m *mockCloud) write(variable, content string) {
	require.NoError(m.t, os.WriteFile(m.env[variable], []byte(content), 0o600))
}

func (m *mockCloud) answer(exchange http.HandlerFunc) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.exchange = exchange
}

func (m *mockCloud) received() (tokens, signers []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tokens, m.signers
}

func (m *mockCloud) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.PostFormValue("Action") == "AssumeRoleWithWebIdentity" && r.PostFormValue("RoleArn") == testRole {
		m.tokens = append(m.tokens, r.PostFormValue("WebIdentityToken"))
		m.exchange(w, r)
		return
	}
	key := regexp.MustCompile(`Credential=\w*`).FindString(r.Header.Get("Authorization"))
	m.signers = append(m.signers, key+" "+r.Header.Get("X-Amz-Security-Token"))
	w.WriteHeader(http.StatusNoContent)
}

func grant(key string, lifetime time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult>`+
			`<Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>of-%[1]s</SessionToken>`+
			`<Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
			key, time.Now().Add(lifetime).UTC().Format(time.RFC3339))
	}
}

func TestWebIdentityRenewsExpiredKeysWithTheCurrentToken(t *testing.T) {
	t.Parallel()
	m := startMockCloud(t)
	m.answer(grant("old", -time.Hour))
	s := open(t, "s3://bucket/x", m.env)
	require.NoError(t, s.Delete(t.Context(), "a"))
	m.write(tokenFileVariable, "renewed")
	m.answer(grant("new", time.Hour))
	for range 2 {
		require.NoError(t, s.Delete(t.Context(), "a"))
	}
	tokens, signers := m.received()
	require.Equal(t, []string{testSecret, "renewed"}, tokens)
	require.Equal(t, []string{"Credential=old of-old", "Credential=new of-new", "Credential=new of-new"}, signers)
}

func TestKeysComeBeforeAWebIdentity(t *testing.T) {
	t.Parallel()
	m := startMockCloud(t)
	m.env["AWS_SHARED_CREDENTIALS_FILE"] = filepath.Join(t.TempDir(), "credentials")
	m.write("AWS_SHARED_CREDENTIALS_FILE", "[default]\naws_access_key_id = file\naws_secret_access_key = secret\n")
	for _, env := range []environment{m.env, m.env.with("AWS_ACCESS_KEY_ID", "variable").with("AWS_SECRET_ACCESS_KEY", "secret")} {
		require.NoError(t, open(t, "s3://bucket/x", env).Delete(t.Context(), "a"))
	}
	tokens, signers := m.received()
	require.Empty(t, tokens)
	require.Equal(t, []string{"Credential=file ", "Credential=variable "}, signers)
}

func TestFailedExchangeSendsNothingToTheBucketAndQuotesNoToken(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for want, exchange := range map[string]http.HandlerFunc{
		`"InvalidIdentityToken"; check that the role trusts`: func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><Error><Code>InvalidIdentityToken</Code>`+
				`<Message>%s</Message></Error></ErrorResponse>`, testSecret)
		},
		"has no keys": grant("", time.Hour),
		"cannot get the keys of the role": func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/moved" {
				grant("key", time.Hour)(w, r)
			} else {
				http.Redirect(w, r, "/moved", http.StatusTemporaryRedirect)
			}
		},
	} {
		m := startMockCloud(t)
		s := open(t, "s3://bucket/x", m.env)
		m.answer(grant("expired", -time.Hour))
		require.NoError(t, s.Delete(t.Context(), "a"))
		m.answer(exchange)
		for range 2 {
			err := s.Delete(t.Context(), "a")
			require.ErrorContains(t, err, want)
			require.NotContains(t, err.Error(), testSecret)
		}
		_, signers := m.received()
		require.Len(t, signers, 1, want)
		m.answer(grant("key", time.Hour))
		require.Eventually(t, func() bool { return s.Delete(t.Context(), "a") == nil }, time.Minute, 50*time.Millisecond)
	}
}

// serviceInMemory is a transport that opens no socket.
type serviceInMemory http.HandlerFunc

func (s serviceInMemory) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	s(response, r)
	return response.Result(), nil
}

func TestWebIdentityOutlastsFailuresOfTheTokenService(t *testing.T) {
	env := startMockCloud(t).env
	for body, want := range map[string]string{
		"<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>": `"Throttling"; try again later`,
		"<Error><Code>AccessDenied</Code></Error>":                              `"AccessDenied"; check that the role`,
		"a proxy's page": "the HTTP status 400",
	} {
		bubble.Test(t, func(t *testing.T) {
			failures := attemptsMax - 1
			identity, err := newWebIdentity(env.get, serviceInMemory(func(w http.ResponseWriter, r *http.Request) {
				failures--
				if failures < 0 {
					grant("key", time.Hour)(w, r)
				} else {
					http.Error(w, body, http.StatusBadRequest)
				}
			}), nil, "")
			require.NoError(t, err)
			for minute := range 59 {
				keys, err := identity.GetWithContext(nil)
				require.NoError(t, err, "minute %d", minute)
				require.Equal(t, "key", keys.AccessKeyID)
				failures = attemptsMax
				time.Sleep(time.Minute)
			}
			_, err = identity.GetWithContext(nil)
			require.ErrorContains(t, err, want, "the keys are about to expire")
			time.Sleep(exchangePause)
			_, err = identity.GetWithContext(nil)
			require.NoError(t, err)
		})
	}
}

func TestSessionGetsItsNameUnlessTheServiceWouldRefuseIt(t *testing.T) {
	env := startMockCloud(t).env
	for name, want := range map[string]string{"archiver@east": "^archiver@east$", "": `^\d+$`, "two words": `^\d+$`} {
		identity, err := newWebIdentity(env.with("AWS_ROLE_SESSION_NAME", name).get, serviceInMemory(func(w http.ResponseWriter, r *http.Request) {
			require.Regexp(t, want, r.PostFormValue("RoleSessionName"))
			grant("key", time.Hour)(w, r)
		}), nil, "")
		require.NoError(t, err)
		_, err = identity.GetWithContext(nil)
		require.NoError(t, err)
	}
}

func TestIncompleteWebIdentityIsExplained(t *testing.T) {
	t.Parallel()
	m := startMockCloud(t)
	for want, env := range map[string]environment{
		"AWS_ROLE_ARN is not":                     m.env.with("AWS_ROLE_ARN", ""),
		"cannot read " + tokenFileVariable:        m.env.with(tokenFileVariable, t.TempDir()),
		"AWS_ENDPOINT_URL_STS must have the form": m.env.with("AWS_ENDPOINT_URL_STS", "127.0.0.1"),
		"the bucket is not at Amazon":             m.env.with("AWS_ENDPOINT_URL_STS", ""),
	} {
		_, err := Open("s3://bucket/x", env.get)
		require.ErrorContains(t, err, want)
	}
	s := open(t, "s3://bucket/x", m.env)
	require.NoError(t, os.Remove(m.env[tokenFileVariable]))
	_, err := s.Get(t.Context(), "a")
	require.ErrorContains(t, err, "cannot read "+tokenFileVariable)
	require.NotErrorIs(t, err, fs.ErrNotExist, "the object may exist")
}

// This test only computes names. It has no store, so it cannot send anything.
func TestTokenServiceOfABucketAtAmazonIsThatOfItsRegion(t *testing.T) {
	for _, c := range []struct{ host, region, want string }{
		{regionalHost("eu-west-1"), "eu-west-1", "https://sts.eu-west-1.amazonaws.com"},
		{regionalHost("eu-west-1"), "", "https://sts.eu-west-1.amazonaws.com"},
		{regionalHost("cn-north-1"), "cn-north-1", "https://sts.cn-north-1.amazonaws.com.cn"},
		{"s3.amazonaws.com", "", "https://sts.us-east-1.amazonaws.com"},
	} {
		got, err := findTokenService(environment{}.get, &url.URL{Scheme: "https", Host: c.host}, c.region)
		require.NoError(t, err)
		require.Equal(t, c.want, got)
	}
}

func TestUnusableBundleIsReportedOnlyWithARefusedCertificate(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	m := startMockCloud(t)
	env := m.env.with("AWS_ACCESS_KEY_ID", "id").with("AWS_SECRET_ACCESS_KEY", "secret")
	absent := filepath.Join(t.TempDir(), "absent")
	for bundle, want := range map[string]string{
		"": "unknown authority", absent: "AWS_CA_BUNDLE is not used: ", env[tokenFileVariable]: "contains no certificate",
	} {
		err := open(t, "s3://bucket/x", env.with("AWS_CA_BUNDLE", bundle)).Delete(t.Context(), "a")
		require.ErrorContains(t, err, want)
		require.NotErrorIs(t, err, fs.ErrNotExist)
	}
	plain := httptest.NewServer(m)
	defer plain.Close()
	require.NoError(t, open(t, "s3://bucket/x", env.with("AWS_CA_BUNDLE", absent).with("AWS_ENDPOINT_URL", plain.URL)).Delete(t.Context(), "a"))
}
