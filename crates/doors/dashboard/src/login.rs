//! Logging in with a token, which a cookie then holds (ADR-0033).
//!
//! The cookie names no path, so it is valid for the dashboard's folder under any prefix. `SameSite=Lax` lets a link
//! from a chat open a page, and keeps the cookie from the forms of other sites.

use axum::http::StatusCode;
use z4_net::{Proof, Remote};
use z4_service::Service;
use z4_types::{Failure, Kind};

use crate::frame::{Answer, Page};
use crate::link::Link;
use crate::parts::{Card, Field, Form, Notice, Span, Tone, command, paragraph};
use crate::words::{Command, sentence};

pub(crate) const COOKIE: &str = "z4_token";
const RULES: &str = "HttpOnly; Secure; SameSite=Lax";

/// Checks the token of the login form, and goes on to the page that the visitor wanted.
pub(crate) fn log_in(service: &Service, remote: &Remote, form: &Link) -> Result<Answer, Failure> {
    let (token, next) = (form.get("token").trim(), Link::parse(form.get("next")));
    if let Err(failure) = service.login(remote, Some(token.as_bytes())) {
        return refused(remote, true, failure, &next);
    }
    let token: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
    Ok(Answer::SeeWithCookie(next, format!("{COOKIE}={token}; {RULES}")))
}

pub(crate) fn log_out() -> Answer {
    Answer::SeeWithCookie(Link::to(""), format!("{COOKIE}=; Max-Age=0; {RULES}"))
}

/// Returns the page for a visitor whose login has failed. After a login it leads to `next`.
pub(crate) fn refused(
    remote: &Remote,
    has_token: bool,
    failure: Failure,
    next: &Link,
) -> Result<Answer, Failure> {
    if failure.kind != Kind::Unauthenticated {
        return Err(failure);
    }
    let page = Page::new("Log in").narrow().status(StatusCode::UNAUTHORIZED);
    if remote.proof == Proof::Plaintext {
        let notice = Notice::new(Tone::Info, "This cluster is secured. Open the same address with https://")
            .line("If your browser does not trust the certificate, give it the cluster's CA. This command prints it:");
        return Ok(page.add(notice).add(command(&Command::z4t("ca"))).into());
    }
    let form =
        Form::post(Link::to("login").with("next", next), "Log in").field(Field::secret("token", "Token"));
    let help =
        paragraph(Span::faint(Span::from("An admin can make you a user. The command prints its token.")));
    let example = command(&Command::z4t("user create ann --role viewer"));
    Ok(page
        .add(
            has_token
                .then(|| Notice::new(Tone::Bad, "You are not logged in").line(sentence(&failure.message))),
        )
        .add(Card::plain().add(form).add(help).add(example))
        .into())
}
