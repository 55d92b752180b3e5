//! The addresses of pages, and the values that requests bring.

use std::fmt;

use z4_types::{Failure, reason};

/// A relative URL: the name of a page, and its query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) page: String,
    pub(crate) values: Vec<(String, String)>,
}

impl Link {
    pub(crate) fn to(page: &str) -> Self {
        Self { page: page.to_owned(), values: Vec::new() }
    }

    pub(crate) fn queue(name: &str) -> Self {
        Self::to("queue").with("name", name)
    }

    pub(crate) fn task(id: &str) -> Self {
        Self::to("task").with("id", id)
    }

    /// Returns the list of the tasks of `queue` in `state`. Each can be empty.
    pub(crate) fn tasks(queue: &str, state: &str) -> Self {
        Self::to("tasks").with("queue", queue).with("state", state)
    }

    pub(crate) fn batch(id: &str) -> Self {
        Self::to("batch").with("id", id)
    }

    pub(crate) fn batches(queue: &str) -> Self {
        Self::to("batches").with("name", queue)
    }

    pub(crate) fn schedule(queue: &str, name: &str) -> Self {
        Self::to("schedule").with("queue", queue).with("name", name)
    }

    pub(crate) fn task_type(queue: &str, name: &str) -> Self {
        Self::to("type").with("queue", queue).with("type", name)
    }

    pub(crate) fn user(name: &str) -> Self {
        Self::to("user").with("user", name)
    }

    /// Reads a path with a query. Only the last part of the path counts, so the result cannot lead to another site.
    pub(crate) fn parse(text: &str) -> Self {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        Self::to(path.rsplit('/').next().unwrap_or_default()).and_form(query.as_bytes())
    }

    /// Adds the values of an encoded form. They count before those of the query.
    pub(crate) fn and_form(mut self, form: &[u8]) -> Self {
        self.values.splice(..0, form_urlencoded::parse(form).into_owned());
        self
    }

    /// Adds a value, unless there is one already. A field that somebody has emptied stays empty.
    pub(crate) fn or(self, name: &str, value: impl ToString) -> Self {
        if self.all(name).next().is_some() { self } else { self.with(name, value) }
    }

    /// Replaces a value. An empty one is left out.
    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.values.retain(|(known, _)| known != name);
        self.values.extend(Some((name.to_owned(), value.to_string())).filter(|(_, value)| !value.is_empty()));
        self
    }

    /// Returns a value, or an empty text.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.values.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// Returns all values with this name.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns a value that can have several lines. Browsers send each line break as CR LF.
    pub(crate) fn lines(&self, name: &str) -> String {
        self.get(name).replace("\r\n", "\n")
    }

    /// Returns a value if the form has it, and if it differs from `old`.
    pub(crate) fn changed(&self, name: &str, old: &str) -> Option<String> {
        self.all(name).next().map(|_| self.lines(name)).filter(|new| new != old)
    }

    /// Returns a value that is a duration, if there is one.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<z4_proto::Duration>, Failure> {
        let text = Some(self.get(name).trim()).filter(|text| !text.is_empty());
        let parsed = text.map(|text| text.parse().map(z4_proto::convert::pb_duration)).transpose();
        parsed.map_err(|why| Failure::invalid(name, reason::FIELD_INVALID, why))
    }

    /// Returns a value that is a whole number, or 0 if there is none.
    pub(crate) fn number(&self, name: &str) -> Result<u64, Failure> {
        match self.get(name).trim() {
            "" => Ok(0),
            text => text
                .parse()
                .map_err(|_| Failure::invalid(name, reason::FIELD_INVALID, "must be a whole number")),
        }
    }

    /// Returns the values `state`, `ended` and `filter` as one filter. `ended` is how long ago a task may have ended.
    pub(crate) fn filter(&self) -> String {
        let state = match self.get("state") {
            "" => None,
            "retrying" => Some("(state = waiting OR state = leased) AND failures > 0".to_owned()),
            state => Some(format!("state = {state}")),
        };
        let ended = Some(self.get("ended")).filter(|age| !age.is_empty());
        let ended = ended.map(|age| format!("ended_at > now-{age}"));
        let chosen = Vec::from_iter(state.into_iter().chain(ended)).join(" AND ");
        match self.get("filter").trim() {
            "" => chosen,
            filter if chosen.is_empty() => filter.to_owned(),
            filter => format!("{chosen} AND ({filter})"),
        }
    }

    /// Returns the URL without its query.
    pub(crate) fn path(&self) -> String {
        format!("./{}", form_urlencoded::byte_serialize(self.page.as_bytes()).collect::<String>())
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.values).finish();
        // Names of queues have slashes, which are easier to read as they are.
        write!(f, "{}{}{}", self.path(), if query.is_empty() { "" } else { "?" }, query.replace("%2F", "/"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_survives_a_link() {
        let link = Link::tasks("a/b", "").with("filter", "x = \"%2F&#ü\"");
        assert_eq!(Link::parse(&format!("/some/prefix/{link}")), link);
    }

    #[test]
    fn no_text_becomes_a_link_to_another_site() {
        for text in
            ["//evil.example", "https://evil.example/", "javascript:alert(1)", "\\\\evil.example", "\r\nx: y"]
        {
            let link = Link::parse(text).to_string();
            assert!(link.starts_with("./") && !link[2..].contains(['/', '\\', ':', '\n']), "{link}");
        }
    }
}
