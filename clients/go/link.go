// One HTTP/2 connection to one host.
//
// A link never dials again. When it breaks, all hosts get a chance, and a request that finds it broken is known not to
// have been sent. It uses no proxy, whatever the environment says.

package z4

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"z4/internal/wire"
)

const (
	// silenceMax is how long a host may be silent before we leave it (workers.proto).
	silenceMax = 4 * time.Second
	// pingAfter is when we ask a silent host for a sign of life.
	pingAfter = 1500 * time.Millisecond
)

var errLinkBroken = errors.New("the connection was closed")

type link struct {
	hosts     *hosts
	address   string
	conn      net.Conn
	transport *http.Transport
	users     atomic.Int64 // the calls that use it, and one more while it is the current link
	pushes    pushBatcher
}

func newLink(hosts *hosts, address string, conn net.Conn) *link {
	var isTaken atomic.Bool
	take := func(context.Context, string, string) (net.Conn, error) {
		if isTaken.Swap(true) {
			return nil, errLinkBroken
		}
		return conn, nil
	}

	var protocols http.Protocols
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)

	l := &link{hosts: hosts, address: address, conn: conn, transport: &http.Transport{
		DialContext:        take,
		DialTLSContext:     take,
		Protocols:          &protocols,
		DisableCompression: true,
		HTTP2:              &http.HTTP2Config{SendPingTimeout: hosts.pingAfter, PingTimeout: silenceMax - pingAfter},
	}}
	l.users.Store(1)
	l.pushes.queues = map[string]*queuePushes{}
	return l
}

// Close ends one use of the link. The last one closes the connection.
func (l *link) Close() error {
	if l.users.Add(-1) == 0 {
		// With TLS, closing writes to the host, which may be frozen.
		go l.conn.Close()
	}
	return nil
}

// post sends a request, and returns when the headers of the answer have come.
func (l *link) post(ctx context.Context, method string, header http.Header, body io.Reader) (*http.Response, *Error) {
	where := url.URL{Scheme: "https", Host: l.address, Path: "/z4.v1." + method}
	if !l.hosts.target.isSecured {
		// To keep web pages out, a host without TLS refuses names that it does not know.
		where.Scheme, where.Host = "http", l.conn.RemoteAddr().String()
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, where.String(), body)
	if err != nil {
		return nil, invalid("%v", err)
	}
	request.Header = header
	l.hosts.identify(header)

	response, err := l.transport.RoundTrip(request)
	if errors.Is(err, errLinkBroken) {
		return nil, unreachable(l.address, err)
	} else if err != nil {
		// In TLS 1.3, a host refuses our certificate only after the handshake.
		return nil, cmp.Or(distrust(l.address, err), unanswered(l.address, err))
	}

	l.hosts.met(response.Header.Get(clusterHeader))
	return response, nil
}

// call makes one attempt of a call in JSON. The reply may be nil.
func (l *link) call(ctx context.Context, timeout time.Duration, method string, body []byte, reply any) *Error {
	answer, failure := l.exchange(ctx, timeout, method, "application/json", body)
	switch {
	case failure != nil:
		return failure
	case !json.Valid(answer):
		return unanswered(l.address, "the answer 200 OK is not from z4")
	case reply == nil:
		return nil
	}

	if err := json.Unmarshal(answer, reply); err != nil {
		return invalid("%s has succeeded, but its answer does not fit a %T: %v", method, reply, err)
	}
	return nil
}

// exchange sends a request, and returns the body of a successful answer.
func (l *link) exchange(
	ctx context.Context, timeout time.Duration, method, contentType string, body []byte,
) ([]byte, *Error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// The host gives up a little before us, so that we learn why.
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	left -= min(left/10, 100*time.Millisecond)
	header := http.Header{
		"Content-Type":       {contentType},
		"Connect-Timeout-Ms": {strconv.FormatInt(max(left.Milliseconds(), 1), 10)},
	}

	response, failure := l.post(ctx, method, header, bytes.NewReader(body))
	if failure != nil {
		return nil, failure
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, unanswered(l.address, err)
	} else if response.StatusCode != http.StatusOK {
		return nil, l.refusal(response, answer)
	}
	return answer, nil
}

// refusal reads the error in an answer.
func (l *link) refusal(response *http.Response, answer []byte) *Error {
	var said struct {
		Code, Message, Reason, Field string
		Metadata                     map[string]string
		Details                      []struct{ Type, Value string }
	}
	if json.Unmarshal(answer, &said) != nil || said.Reason == "" {
		// This comes from a proxy, which may have passed the request on.
		return unanswered(l.address, "the answer "+response.Status+" is not from z4")
	}

	failure := wire.Failure{Reason: said.Reason, Message: said.Message, Field: said.Field, Metadata: said.Metadata}
	for number, code := range codes {
		if code.name == said.Code {
			failure.Code = number
		}
	}
	for _, detail := range said.Details {
		failure.AddDetail(detail.Type, decodeDetail(detail.Value))
	}
	return fromFailure(failure)
}

// decodeDetail decodes as much of some base64 as is valid. Its padding is optional.
func decodeDetail(text string) []byte {
	data, _ := base64.RawStdEncoding.DecodeString(strings.TrimRight(text, "="))
	return data
}
