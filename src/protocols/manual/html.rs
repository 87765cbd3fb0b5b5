//! Converts Markdown to HTML.

use std::collections::BTreeMap;

use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};

/// A heading and the text under it, for the search index.
pub(super) struct Section {
    pub(super) anchor: String,
    pub(super) heading: String,
    pub(super) text: String,
    /// The level of the heading, from 1 to 6.
    pub(super) level: usize,
    /// The offset of the heading in the page's Markdown.
    pub(super) offset: usize,
}

/// The URL of a link. If it points to a page of the manual, `title` replaces a file name in the
/// link's text.
pub(super) struct LinkTarget {
    pub(super) address: String,
    pub(super) title: Option<&'static str>,
}

/// Renders `markdown` as HTML, and returns it with its sections. `resolve_link` maps a link's
/// destination to its target. If there is none, only the link's text is kept. Raw HTML is escaped.
pub(super) fn render(
    markdown: &str,
    resolve_link: impl Fn(&str) -> Option<LinkTarget>,
) -> (String, Vec<Section>) {
    let parser = Parser::new_ext(markdown, Options::ENABLE_TABLES);
    let (events, ranges): (Vec<_>, Vec<_>) = parser.into_offset_iter().unzip();
    let mut anchors = Anchors::default();
    let mut sections: Vec<Section> = Vec::new();
    let mut is_heading = false;
    // Set inside a link that has a target. The inner value is the title of the target page.
    let mut link: Option<Option<&str>> = None;
    let mut output = Vec::with_capacity(events.len());

    for (index, event) in events.iter().enumerate() {
        // Collect the text for the search index.
        if let Event::Text(text) | Event::Code(text) | Event::Html(text) | Event::InlineHtml(text) =
            event
            && let Some(section) = sections.last_mut()
        {
            let buffer = if is_heading { &mut section.heading } else { &mut section.text };
            buffer.push_str(text);
        }

        // Add anchors to headings, rewrite links, and turn raw HTML into text.
        output.push(match event.clone() {
            Event::Start(Tag::Heading { level, classes, attrs, .. }) => {
                is_heading = true;
                let anchor = anchors.next_anchor(&heading_text(&events[index..]));
                sections.push(Section {
                    anchor: anchor.clone(),
                    heading: String::new(),
                    text: String::new(),
                    level: level as usize,
                    offset: ranges[index].start,
                });
                Event::Start(Tag::Heading { level, id: Some(anchor.into()), classes, attrs })
            }
            Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
                let Some(to) = resolve_link(&dest_url) else { continue };
                link = Some(to.title);
                Event::Start(Tag::Link { link_type, dest_url: to.address.into(), title, id })
            }
            Event::End(TagEnd::Link) if link.take().is_none() => continue,
            Event::Text(text) if text.ends_with(".md") => {
                Event::Text(link.flatten().map_or(text, CowStr::from))
            }
            Event::Start(Tag::Image { link_type, dest_url, title, id }) => {
                let dest_url =
                    resolve_link(&dest_url).map_or(CowStr::Borrowed(""), |to| to.address.into());
                Event::Start(Tag::Image { link_type, dest_url, title, id })
            }
            Event::Html(raw) | Event::InlineHtml(raw) => Event::Text(raw),
            event => event,
        });

        // In the index, separate lines and blocks with a space.
        let is_break = match event {
            Event::SoftBreak | Event::HardBreak => true,
            Event::End(TagEnd::Link | TagEnd::Emphasis | TagEnd::Strong) => false,
            Event::End(_) => true,
            _ => false,
        };
        is_heading &= !matches!(event, Event::End(TagEnd::Heading(_)));
        if is_break
            && !is_heading
            && let Some(section) = sections.last_mut()
        {
            section.text.push(' ');
        }
    }

    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, output.into_iter());
    (html, sections)
}

/// Returns the text of the heading that `events` starts with.
fn heading_text(events: &[Event<'_>]) -> String {
    let heading =
        events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    let text = heading.filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(&**text),
        _ => None,
    });
    text.collect()
}

/// Generates unique anchors for a page's headings, the way GitHub does: a repeated heading gets a
/// numeric suffix.
#[derive(Default)]
struct Anchors(BTreeMap<String, usize>);

impl Anchors {
    fn next_anchor(&mut self, heading: &str) -> String {
        let anchor = anchor(heading);
        let count = self.0.entry(anchor.clone()).or_default();
        *count += 1;
        if *count == 1 { anchor } else { format!("{anchor}-{}", *count - 1) }
    }
}

/// Returns the anchor for the first heading with this text.
pub(super) fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Escapes `text` for use in HTML.
pub(super) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
