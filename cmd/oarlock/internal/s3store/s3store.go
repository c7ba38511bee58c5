// Package s3store keeps an archive in a bucket of S3 or of a compatible service. Only the command imports it, so that
// applications do not link the S3 client.
package s3store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/oarlock/oarlock/archive"
)

// Scheme is the URL prefix of an archive in a bucket.
const Scheme = "s3://"

const (
	// partBytesMin is the size of the parts of an upload, unless partsMax requires more. One part is held in memory.
	partBytesMin = 16 << 20
	partsMax     = 9000 // S3 allows 10,000
	// silenceMax is how long a connection may transfer nothing while a request is under way.
	silenceMax = time.Minute
	// uploadAgeMax is the age at which Sweep assumes that the writer of an unfinished upload has crashed.
	uploadAgeMax = 24 * time.Hour
	// abortTimeout limits the removal of a cancelled upload.
	abortTimeout = 3 * time.Second
)

type store struct {
	client         minio.Core
	bucket, prefix string // prefix is empty or ends with a slash
}

// Open returns the store at s3://BUCKET/PREFIX. variables supplies the usual ones of AWS. Open makes no network request,
// and the store contacts only the endpoint and, for a web identity, the token service. It never asks an instance-metadata
// service for credentials.
func Open(location string, variables func(string) string) (archive.Store, error) {
	// A secret that was made with echo ends in a line break.
	getenv := func(name string) string { return strings.TrimSpace(variables(name)) }
	transport, err := minio.DefaultTransport(true) // it also serves http
	if err != nil {
		return nil, err
	}
	transport.DialContext = withSilenceLimit(transport.DialContext)
	transport.IdleConnTimeout = silenceMax / 2
	return openOn(withBundle(transport, getenv("AWS_CA_BUNDLE")), location, getenv)
}

func openOn(transport http.RoundTripper, location string, getenv func(string) string) (archive.Store, error) {
	bucket, prefix, _ := strings.Cut(strings.TrimPrefix(location, Scheme), "/")
	if bucket == "" || strings.ContainsAny(location, "@?") || strings.Contains(bucket, ":") {
		// Leave the location out of the message: it may contain a password.
		return nil, errors.New("write the location of a bucket as s3://BUCKET/PREFIX; set AWS_ENDPOINT_URL for its server, " +
			"and AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the credentials")
	}
	if prefix = strings.Trim(prefix, "/"); prefix != "" {
		prefix += "/"
	}
	region := cmp.Or(getenv("AWS_REGION"), getenv("AWS_DEFAULT_REGION"))
	named, err := findEndpoint(getenv, region)
	if err != nil {
		return nil, err
	}
	endpoint := cmp.Or(named, &url.URL{Scheme: "https", Host: regionalHost(region)})
	keys, err := findCredentials(getenv)
	if errors.Is(err, errNoKeys) && getenv(tokenFileVariable) != "" { // Keys come first, as in releases without web identities.
		keys, err = newWebIdentity(getenv, transport, endpoint, region)
	}
	if err != nil {
		return nil, err
	}
	if s3utils.IsAmazonEndpoint(*endpoint) {
		transport = amazonTransport{next: transport, named: named, bucket: bucket, keys: keys}
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds: keys, Secure: endpoint.Scheme == "https", Region: region, Transport: listingTransport{transport},
		MaxRetries: 3, // the archiver has its own retries, which it reports
	})
	if err != nil {
		return nil, fmt.Errorf("cannot use the S3 endpoint %s: %w", endpoint.Host, err)
	}
	return &store{client: *client, bucket: bucket, prefix: prefix}, nil
}

// findEndpoint returns the S3 server's URL from the environment, or nil if only the region is set. It fails if
// neither is set, because a default could send the keys of one provider's account to another provider.
func findEndpoint(getenv func(string) string, region string) (*url.URL, error) {
	text := cmp.Or(getenv("AWS_ENDPOINT_URL_S3"), getenv("AWS_ENDPOINT_URL"))
	if text == "" && region == "" {
		return nil, errors.New("the S3 server is unknown: set AWS_ENDPOINT_URL, or AWS_REGION for a bucket at Amazon")
	}
	if text == "" {
		return nil, nil
	}
	return parseEndpoint("AWS_ENDPOINT_URL", text)
}

func parseEndpoint(variable, text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" {
		return nil, errors.New(variable + " must have the form https://HOST[:PORT] or http://HOST[:PORT]")
	}
	return u, nil
}

var errNoKeys = errors.New("no credentials for S3")

// findCredentials takes the keys from the environment, or else from the shared credentials file.
func findCredentials(getenv func(string) string) (*credentials.Credentials, error) {
	id, secret := getenv("AWS_ACCESS_KEY_ID"), getenv("AWS_SECRET_ACCESS_KEY")
	switch {
	case id != "" && secret != "":
		return credentials.NewStaticV4(id, secret, getenv("AWS_SESSION_TOKEN")), nil
	case id != "" || secret != "":
		return nil, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	home := cmp.Or(getenv("HOME"), getenv("USERPROFILE"))
	file := sharedFile{
		path:    cmp.Or(getenv("AWS_SHARED_CREDENTIALS_FILE"), filepath.Join(home, ".aws", "credentials")),
		profile: cmp.Or(getenv("AWS_PROFILE"), "default"),
	}
	provider := &fileProvider{file: file}
	_, err := provider.Retrieve()
	return credentials.New(provider), err
}

type sharedFile struct{ path, profile string }

// fileProvider reads the shared credentials file again every minute, so that renewed keys need no restart.
type fileProvider struct {
	credentials.Expiry
	file sharedFile
}

// Retrieve implements credentials.Provider.
func (p *fileProvider) Retrieve() (credentials.Value, error) { return p.RetrieveWithCredContext(nil) }

// RetrieveWithCredContext implements credentials.Provider.
func (p *fileProvider) RetrieveWithCredContext(c *credentials.CredContext) (credentials.Value, error) {
	keys, err := (&credentials.FileAWSCredentials{Filename: p.file.path, Profile: p.file.profile}).RetrieveWithCredContext(c)
	if err == nil && keys.AccessKeyID != "" && keys.SecretAccessKey != "" {
		p.SetExpiration(time.Now().Add(time.Minute), 0)
		return keys, nil
	}
	// Do not report the parser's error: it quotes lines of the file, which hold secrets.
	reason := fmt.Sprintf("%s has no usable keys for the profile %q", p.file.path, p.file.profile)
	if opening := (*fs.PathError)(nil); errors.As(err, &opening) {
		reason = opening.Error()
	}
	return credentials.Value{}, fmt.Errorf("%w: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, "+
		"or write them to the credentials file (%s)", errNoKeys, reason)
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// withSilenceLimit makes a transfer fail if the server stops in the middle of it. A limit on the whole request would also
// abort healthy transfers of large objects.
func withSilenceLimit(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return limitedConn{conn}, nil
	}
}

type limitedConn struct{ net.Conn }

func (c limitedConn) Read(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(silenceMax)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

// Write also extends the deadline of the Read that is waiting for the response.
func (c limitedConn) Write(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(silenceMax)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (s *store) String() string { return strings.TrimSuffix(Scheme+s.bucket+"/"+s.prefix, "/") }

// Put uploads an object. It buffers each part itself, because the S3 library would mistake io.ErrUnexpectedEOF from the
// reader for the end of the object.
func (s *store) Put(ctx context.Context, name string, from io.Reader, sizeHint int64) (err error) {
	key, partBytes := s.prefix+name, max(partBytesMin, sizeHint/partsMax+1)
	var part bytes.Buffer
	part.Grow(int(min(max(sizeHint, 0), partBytes)) + bytes.MinRead)
	readPart := func() error {
		part.Reset()
		_, err := part.ReadFrom(io.LimitReader(from, partBytes))
		return err
	}
	if err := readPart(); err != nil {
		return err
	}
	options := minio.PutObjectOptions{ContentType: "application/zstd", DisableContentSha256: true}
	if int64(part.Len()) < partBytes {
		md5, sha256 := digests(part.Bytes())
		_, err := s.client.PutObject(ctx, s.bucket, key, bytes.NewReader(part.Bytes()), int64(part.Len()), md5, sha256, options)
		return describe(err)
	}
	upload, err := s.client.NewMultipartUpload(ctx, s.bucket, key, options)
	if err != nil {
		return describe(err)
	}
	defer func() {
		if err != nil {
			limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
			defer cancel()
			err = errors.Join(err, s.abort(limited, key, upload))
		}
	}()
	var parts []minio.CompletePart
	for part.Len() > 0 {
		md5, sha256 := digests(part.Bytes())
		stored, err := s.client.PutObjectPart(ctx, s.bucket, key, upload, len(parts)+1, bytes.NewReader(part.Bytes()), int64(part.Len()),
			minio.PutObjectPartOptions{Md5Base64: md5, Sha256Hex: sha256, DisableContentSha256: true})
		if err != nil {
			return describe(err)
		}
		parts = append(parts, minio.CompletePart{PartNumber: len(parts) + 1, ETag: stored.ETag})
		if err := readPart(); err != nil {
			return err
		}
	}
	_, err = s.client.CompleteMultipartUpload(ctx, s.bucket, key, upload, parts, options)
	return describe(err)
}

// digests returns the checksums with which the server verifies a request's body.
func digests(body []byte) (md5Base64, sha256Hex string) {
	short, long := md5.Sum(body), sha256.Sum256(body)
	return base64.StdEncoding.EncodeToString(short[:]), hex.EncodeToString(long[:])
}

func (s *store) abort(ctx context.Context, key, upload string) error {
	err := s.client.AbortMultipartUpload(ctx, s.bucket, key, upload)
	if minio.ToErrorResponse(err).Code == "NoSuchUpload" {
		return nil
	}
	return describe(err)
}

func (s *store) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	d := &download{get: func(o minio.GetObjectOptions) (io.ReadCloser, http.Header, error) {
		body, _, header, err := s.client.GetObject(ctx, s.bucket, s.prefix+name, o)
		if minio.ToErrorResponse(err).Code == "NoSuchKey" {
			return nil, nil, s.confirmMissing(ctx, name)
		}
		return body, header, describe(err)
	}}
	var err error
	if d.ReadCloser, _, err = d.get(minio.GetObjectOptions{}); err != nil {
		return nil, err
	}
	return d, nil
}

// confirmMissing returns fs.ErrNotExist if the listing lacks an object, too. The status 404 alone does not show a loss: a
// proxy also sends it while it has no route.
func (s *store) confirmMissing(ctx context.Context, name string) error {
	listed, err := s.List(ctx, name)
	switch {
	case err != nil:
		return fmt.Errorf("the S3 server responded with 404, and cannot list the object: %v", err) //nolint:errorlint // It must not match fs.ErrNotExist.
	case slices.ContainsFunc(listed, func(o archive.Object) bool { return o.Name == name }):
		return errors.New("the S3 server responded with 404, but still lists the object; try again, and check any proxy before the server")
	}
	return fs.ErrNotExist
}

// download is the body of an object.
type download struct {
	io.ReadCloser
	get func(minio.GetObjectOptions) (io.ReadCloser, http.Header, error)
}

// Seek resumes a broken download. It supports only a positive offset from the start.
func (d *download) Seek(offset int64, whence int) (int64, error) {
	if whence != io.SeekStart || offset <= 0 {
		return 0, errors.ErrUnsupported
	}
	var o minio.GetObjectOptions
	o.Set("Range", fmt.Sprintf("bytes=%d-", offset))
	body, header, err := d.get(o)
	if err != nil {
		return 0, err
	}
	err = d.Close()
	d.ReadCloser = body
	if err == nil && header.Get("Content-Range") == "" { // the server has ignored the range
		_, err = io.CopyN(io.Discard, body, offset)
	}
	return offset, err
}

func (s *store) List(ctx context.Context, prefix string) (objects []archive.Object, err error) {
	for listed := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.prefix + prefix}) {
		if listed.Err != nil {
			return nil, describe(listed.Err)
		}
		if name := strings.TrimPrefix(listed.Key, s.prefix); name != "" && !strings.Contains(name, "/") {
			objects = append(objects, archive.Object{Name: name, Bytes: listed.Size})
		}
	}
	return objects, context.Cause(ctx) // the library ends a cancelled listing without an error
}

// Folders returns the locations directly below a store. It returns none unless the store is from Open.
func Folders(ctx context.Context, of archive.Store) (locations []string, err error) {
	s, ok := of.(*store)
	if !ok {
		return nil, nil
	}
	for listed := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.prefix}) {
		if listed.Err != nil {
			return nil, describe(listed.Err)
		}
		if key, ok := strings.CutSuffix(listed.Key, "/"); ok && listed.Key != s.prefix {
			locations = append(locations, Scheme+s.bucket+"/"+key)
		}
	}
	return locations, context.Cause(ctx)
}

func (s *store) Delete(ctx context.Context, name string) error {
	err := s.client.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == "NoSuchKey" {
		return nil
	}
	return describe(err)
}

func (s *store) Sweep(ctx context.Context) error { return s.sweep(ctx, time.Now().Add(-uploadAgeMax)) }

// sweep aborts the archive's uploads that began before a time.
func (s *store) sweep(ctx context.Context, before time.Time) error {
	for key, id := "", ""; ; {
		page, err := s.client.ListMultipartUploads(ctx, s.bucket, s.prefix, key, id, "", 1000)
		if err != nil {
			return describe(err)
		}
		for _, u := range page.Uploads {
			began, ours := archive.NameTime(strings.TrimPrefix(u.Key, s.prefix))
			if !u.Initiated.IsZero() { // some servers do not report an upload's start time
				began = u.Initiated
			}
			if ours && began.Before(before) {
				if err := s.abort(ctx, u.Key, u.UploadID); err != nil {
					return err
				}
			}
		}
		key, id = page.NextKeyMarker, page.NextUploadIDMarker
		if !page.IsTruncated {
			return nil
		}
	}
}

// describe turns an S3 error response into an error with the response's code and advice. The server's own text is left
// out, because it can quote the request's signature and token.
func describe(err error) error {
	var refusal minio.ErrorResponse
	if !errors.As(err, &refusal) || refusal.StatusCode == 0 {
		return err
	}
	advice := ""
	switch {
	case refusal.Code == "NoSuchBucket":
		advice = "; create the bucket first"
	case refusal.Code == "InvalidObjectState":
		advice = "; restore the object from its cold storage class"
	case refusal.Code == "RequestTimeTooSkewed":
		advice = "; correct this machine's clock"
	case refusal.StatusCode == http.StatusForbidden:
		advice = "; check the credentials, and their rights to list, read, write and delete objects"
	case refusal.StatusCode == http.StatusMovedPermanently || refusal.Code == "AuthorizationHeaderMalformed":
		advice = "; check AWS_REGION"
	}
	return fmt.Errorf("the S3 server responded with %d %.64s%s", refusal.StatusCode, refusal.Code, advice)
}
