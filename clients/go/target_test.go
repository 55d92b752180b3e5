// Tests of where the settings come from.

package z4

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheCodeCountsBeforeVariables(t *testing.T) {
	type env = map[string]string
	url := "z4://one@a,[::1]:7?ca=" + strings.Repeat("aB", 32)

	for _, test := range []struct {
		config           Config
		env              env
		addresses, token string
	}{
		{Config{}, nil, "localhost:6355", ""},
		{Config{}, env{"Z4_URL": url}, "a:6355 [::1]:7", "one"},
		{Config{URL: "b"}, env{"Z4_URL": url}, "b:6355", ""},
		{Config{}, env{"Z4_URL": url, "Z4_TOKEN": "two\n"}, "a:6355 [::1]:7", "two"},
		{Config{URL: "z4://three@b"}, env{"Z4_TOKEN": "two", "Z4_TOKEN_FILE": "none"}, "b:6355", "three"},
	} {
		test.config.Getenv = func(name string) string { return test.env[name] }
		got, err := newTarget(test.config)
		if err != nil {
			t.Fatal(err)
		}

		hasLogin := got.token == test.token && got.isSecured == (test.token != "")
		if !hasLogin || strings.Join(got.addresses, " ") != test.addresses {
			t.Errorf("%+v: got %+v", test, got)
		}
	}
}

func TestNoMistakeShowsTheToken(t *testing.T) {
	const token = "z4token_private"
	for _, config := range []Config{
		{URL: "z4:/" + token + "@a"}, {URL: "z4://" + token}, {URL: "z4://a?token=" + token},
		{Token: token + " x"}, {TokenFile: token}, {CertFile: token, KeyFile: token},
	} {
		if _, err := NewClient(config); !errors.Is(err, ErrFixRequest) || strings.Contains(err.Error(), token) {
			t.Errorf("%+v: got %v", config, err)
		}
	}
}

func TestTheTokenFileIsReadAgain(t *testing.T) {
	target := &target{tokenFile: filepath.Join(t.TempDir(), "token")}
	for _, step := range []struct{ written, want string }{{"one\n", "one"}, {"", "one"}, {"two", "two"}} {
		if err := os.WriteFile(target.tokenFile, []byte(step.written), 0o600); err != nil {
			t.Fatal(err)
		}

		target.expireToken()
		if got := target.currentToken(); got != step.want {
			t.Errorf("%+v: got %q", step, got)
		}
	}
}
