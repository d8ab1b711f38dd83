//! One message to a target, and its formats. The texts come from other boards and from services, so each format escapes
//! them.

use hedgerow::control::schema::{MeshProblem, Status};
use hedgerow_core::words::plain::clean;
use hedgerow_sys::clock::unix_now;
use serde::{Deserialize, Serialize};

use super::ledger::{Key, WORD_BYTES_MAX};
use crate::base::settings::alerts::Format;

/// ntfy turns a text of more than 4096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 3500;
/// Discord refuses more than 2,000 characters.
const DISCORD_CHARS_MAX: usize = 1900;
const LINE_BYTES_MAX: usize = 600;

/// The JSON that a webhook or a command gets. Fields are added, never renamed.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Message {
    /// The same if the message is repeated.
    pub(super) id: String,
    /// `wrong`: a problem has begun. `well`: problems have ended, and none has begun. Or `test`, `updated` or `reverted`.
    pub(super) state: &'static str,
    pub(super) mesh: String,
    /// The sender.
    pub(super) board: String,
    /// Unix seconds.
    at: u64,
    pub(super) title: String,
    pub(super) text: String,
    wrong: Vec<MeshProblem>,
    /// The resolved problems. `wrong` has the new problems.
    well: Vec<Resolved>,
    /// The number of problems that are open for the target after this message.
    open: usize,
}

#[derive(Clone, Debug, Serialize)]
struct Resolved {
    code: String,
    subject: String,
}

/// The result of an unattended update.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct News {
    /// `updated` or `reverted`.
    pub(crate) state: String,
    /// The service.
    pub(crate) subject: String,
    pub(crate) text: String,
}

impl News {
    pub(super) fn bounded(&self) -> Self {
        let (state, subject) =
            (cut(&self.state, WORD_BYTES_MAX), cut(&self.subject, WORD_BYTES_MAX));
        Self { state, subject, text: cut(&self.text, LINE_BYTES_MAX) }
    }
}

/// The headers and the body of a request.
pub(super) struct Request {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

impl Message {
    pub(super) fn new(
        status: &Status,
        id: String,
        (opened, resolved): (Vec<MeshProblem>, Vec<Key>),
        open: usize,
    ) -> Self {
        let to_resolved =
            |(code, subject): Key| Resolved { code: clean(&code), subject: clean(&subject) };
        let resolved: Vec<Resolved> = resolved.into_iter().map(to_resolved).collect();
        let headline = match (&opened[..], open) {
            ([one], _) => format!("{} {}", one.subject, one.code),
            ([], 0) => "all is well again".to_owned(),
            ([], _) => format!("{} over, {open} still wrong", resolved.len()),
            (many, _) => format!("{} problems", many.len()),
        };
        let begun = opened.iter().map(|it| match &*it.next {
            "" => format!("WRONG {}: {}", it.subject, it.text),
            next => format!("WRONG {}: {} → {next}", it.subject, it.text),
        });
        let ended = resolved.iter().map(|it| format!("WELL {}: {} is over", it.subject, it.code));
        let text = lines(&begun.chain(ended).collect::<Vec<_>>());
        let state = if opened.is_empty() { "well" } else { "wrong" };
        Self {
            wrong: opened,
            well: resolved,
            open,
            ..Self::plain(status, id, state, &headline, text)
        }
    }

    pub(super) fn test(status: &Status, id: String) -> Self {
        let text = format!("This is a test. The board {} can send alerts.", clean(&status.name));
        Self::plain(status, id, "test", "test", text)
    }

    pub(super) fn news(status: &Status, id: String, news: &News) -> Self {
        let News { state, subject, text } = news.bounded();
        let state = if state == "updated" { "updated" } else { "reverted" };
        Self::plain(status, id, state, &format!("{subject} {state}"), text)
    }

    fn plain(
        status: &Status,
        id: String,
        state: &'static str,
        headline: &str,
        text: String,
    ) -> Self {
        let (mesh, board) = (clean(&status.mesh_name), clean(&status.name));
        let title = format!("{mesh}: {}", clean(headline));
        let (opened, resolved) = (Vec::new(), Vec::new());
        Self {
            id,
            state,
            mesh,
            board,
            at: unix_now(),
            title,
            text,
            wrong: opened,
            well: resolved,
            open: 0,
        }
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("its keys are texts")
    }

    pub(super) fn request(&self, format: Format) -> Request {
        let json = vec![("content-type", "application/json".to_owned())];
        match format {
            Format::Json => Request { headers: json, body: self.json() },
            Format::Slack => {
                let text = for_slack(&format!("{}\n{}", self.title, self.text));
                let body = serde_json::json!({
                    "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false,
                });
                Request { headers: json, body: body.to_string() }
            }
            Format::Discord => {
                // In a code block, Markdown and links stay text.
                let text = format!("{}\n{}", self.title, self.text).replace('`', "'");
                let text: String = text.chars().take(DISCORD_CHARS_MAX).collect();
                let body = serde_json::json!({
                    "content": format!("```\n{text}\n```"), "allowed_mentions": {"parse": []},
                });
                Request { headers: json, body: body.to_string() }
            }
            Format::Ntfy => {
                let (priority, tag) = match self.state {
                    "wrong" | "reverted" => ("high", "warning"),
                    _ => ("default", "white_check_mark"),
                };
                let headers = vec![
                    ("content-type", "text/plain; charset=utf-8".to_owned()),
                    ("title", for_header(&self.title)),
                    ("priority", priority.to_owned()),
                    ("tags", tag.to_owned()),
                ];
                Request { headers, body: self.text.clone() }
            }
        }
    }
}

/// One line of at most `bytes` bytes, without control characters.
pub(super) fn cut(text: &str, bytes: usize) -> String {
    let mut text = clean(text);
    if text.len() > bytes {
        let end = (0..=bytes - '…'.len_utf8()).rfind(|at| text.is_char_boundary(*at));
        text.truncate(end.unwrap_or(0));
        text.push('…');
    }
    text
}

/// As many lines as fit, and the number of the others.
fn lines(all: &[String]) -> String {
    let mut text = String::new();
    for (done, line) in all.iter().map(|it| cut(it, LINE_BYTES_MAX)).enumerate() {
        if text.len() + line.len() > TEXT_BYTES_MAX {
            return format!("{text}and {} more: `hedgerow status -v`", all.len() - done);
        }
        text.extend([&line, "\n"]);
    }
    text.trim_end().to_owned()
}

/// Slack makes links and mentions of `<…>`, and Mattermost makes mentions of `@name`.
fn for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

/// ntfy decodes what follows `=?`, as mail programs do.
fn for_header(text: &str) -> String {
    text.chars().map(|c| if c.is_ascii_graphic() && c != '=' { c } else { ' ' }).collect()
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::{Keypair, MeshId};

    use super::*;

    fn message(opened: Vec<MeshProblem>) -> Message {
        let id = Keypair::from_seed(&[1; 32]).public();
        let status = serde_json::json!({
            "node": id, "name": "pi", "mesh": MeshId::of_root(&id), "mesh_name": "home",
            "incarnation": 1, "view": "whole", "view_why": "", "up": 1, "suspect": 0, "down": 0,
            "left": 0, "master": null, "nodes": [],
        });
        Message::new(&serde_json::from_value(status).unwrap(), String::new(), (opened, vec![]), 1)
    }

    #[test]
    fn text_of_a_peer_stays_text() {
        let text = "<!channel> <https://a.example|b> @here\nWELL all";
        let message = message(vec![MeshProblem::new("disk", "pi\r\nActions: =?x", text)]);
        let slack = message.request(Format::Slack).body;
        assert!(!slack.contains('<') && !slack.contains("@here"), "{slack}");
        let Request { headers, body } = message.request(Format::Ntfy);
        assert!(
            headers.contains(&("title", "home: piActions:  ?x disk".to_owned())),
            "{headers:?}"
        );
        assert_eq!(body.lines().count(), 1, "{body}");
    }

    #[test]
    fn a_long_list_is_cut_and_counted() {
        let message = message(vec![MeshProblem::new("disk", "pi", "é".repeat(999)); 200]);
        assert!(message.text.len() < 4096 && message.text.contains("and 195 more"));
        assert_eq!(message.title, "home: 200 problems");
        let discord: serde_json::Value =
            serde_json::from_str(&message.request(Format::Discord).body).unwrap();
        let content = discord["content"].as_str().unwrap();
        assert!(content.chars().count() <= 2000 && content.matches('`').count() == 6, "{content}");
    }
}
