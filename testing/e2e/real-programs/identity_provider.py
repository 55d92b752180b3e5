"""Runs Django OAuth Toolkit as an OpenID Connect provider, in the current folder.

It prints its URL, reads the redirect URI of the client `z4-dashboard` from stdin, and prints a line when it serves.
Everybody's password is `secret`.
"""

from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server

import django
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.urls import include, path
from jwcrypto.jwk import JWK

GROUPS = {"ann": ["sre"], "bob": ["staff"], "eve": ["admin"]}
LOGIN_PAGE = "<form method=post>{% csrf_token %}{{ form }}<button>Sign in</button></form>"


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


server = make_server("127.0.0.1", 0, None, Server)
print(f"http://localhost:{server.server_port}/o", flush=True)

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["localhost"],
    ROOT_URLCONF=__name__,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "provider.db"}},
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "oauth2_provider"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "OPTIONS": {
                "loaders": [("django.template.loaders.locmem.Loader", {"registration/login.html": LOGIN_PAGE})]
            },
        }
    ],
    OAUTH2_PROVIDER={
        "OIDC_ENABLED": True,
        "OIDC_RSA_PRIVATE_KEY": JWK.generate(kty="RSA", size=2048).export_to_pem(True, None).decode(),
        "PKCE_REQUIRED": True,
        "SCOPES": {"openid": "", "profile": "", "email": ""},
        "OAUTH2_VALIDATOR_CLASS": f"{__name__}.Validator",
    },
)
django.setup()

# These need the settings.
from django.contrib.auth.models import User  # noqa: E402
from oauth2_provider.models import Application  # noqa: E402
from oauth2_provider.oauth2_validators import OAuth2Validator  # noqa: E402


class Validator(OAuth2Validator):
    oidc_claim_scope = None

    def get_additional_claims(self, request):
        return {"email": request.user.email, "groups": GROUPS[request.user.username]}


urlpatterns = [path("o/", include("oauth2_provider.urls")), path("accounts/", include("django.contrib.auth.urls"))]

call_command("migrate", verbosity=0)
for name in GROUPS:
    User.objects.create_user(name, f"{name}@example.com", "secret")
Application.objects.create(
    client_id="z4-dashboard",
    client_secret="client-secret",
    client_type="confidential",
    authorization_grant_type="authorization-code",
    algorithm="RS256",
    skip_authorization=True,
    redirect_uris=input(),
)
server.set_app(get_wsgi_application())
print("serving", flush=True)
server.serve_forever()
