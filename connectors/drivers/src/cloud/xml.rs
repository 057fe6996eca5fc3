//! Reads the XML responses of AWS and Azure.

use kubemq_connectors::Failure;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;
use serde_json::Value;

use super::invalid_response;

const MAX_DEPTH: usize = 32;

/// An element of a document, without its attributes and its namespace.
#[derive(Default)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) text: String,
    children: Vec<Element>,
}

impl Element {
    /// Returns the children with this name.
    pub(crate) fn children<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the text of the first child with this name.
    pub(crate) fn child_text<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.children(name).next().map(|child| child.text.as_str())
    }

    /// Without a schema, a list is recognized by its names: `<Topics><member>`, `<Tags><Tag>` or an empty `<Tags>`.
    fn into_value(self) -> Value {
        let is_singular = self.name.ends_with("ss") || self.name.ends_with("us");
        let stem = self.name.strip_suffix("sList").or_else(|| self.name.strip_suffix('s')).filter(|_| !is_singular);
        let is_item = |name: &str| name == "member" || stem.is_some_and(|stem| name.ends_with(stem));
        if self.children.is_empty() && (stem.is_none() || !self.text.trim().is_empty()) {
            Value::String(self.text)
        } else if self.children.iter().all(|child| is_item(&child.name)) {
            self.children.into_iter().map(Self::into_value).collect()
        } else {
            Value::Object(self.children.into_iter().map(|child| (child.name.clone(), child.into_value())).collect())
        }
    }
}

/// Returns the content of a document's root element. All scalars are strings.
pub(crate) fn to_json(document: &[u8]) -> Result<Value, Failure> {
    parse(document).map(Element::into_value)
}

/// Returns a document's root element.
pub(crate) fn parse(document: &[u8]) -> Result<Element, Failure> {
    let mut reader = Reader::from_str(std::str::from_utf8(document).map_err(invalid_response)?);
    reader.config_mut().expand_empty_elements = true;
    let mut parents = Vec::new();
    let mut current = Element::default();
    loop {
        match reader.read_event().map_err(invalid_response)? {
            Event::Start(_) if parents.len() == MAX_DEPTH => return Err(invalid_response("it is nested too deeply")),
            Event::Start(start) => {
                let name = AsRef::<str>::as_ref(&start.local_name()).to_owned();
                parents.push(std::mem::replace(&mut current, Element { name, ..Element::default() }));
            }
            Event::End(_) => {
                let child = std::mem::replace(&mut current, parents.pop().unwrap_or_default());
                if parents.is_empty() {
                    return Ok(child);
                }
                current.children.push(child);
            }
            Event::Text(text) => current.text.push_str(&text),
            Event::CData(text) => current.text.push_str(&text),
            Event::GeneralRef(reference) => match reference.resolve_char_ref().map_err(invalid_response)? {
                Some(character) => current.text.push(character),
                None => {
                    let text = resolve_predefined_entity(&reference);
                    current.text.push_str(text.ok_or_else(|| invalid_response("it has an unknown XML entity"))?);
                }
            },
            Event::Eof => return Err(invalid_response("it is not a complete XML document")),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_and_text_are_recognized() {
        let document = "<?xml version=\"1.0\"?><R xmlns=\"x\">\n\
             <Failed><member><Id> a&amp;&#13;b</Id></member></Failed>\
             <Tags><Tag><Key>k</Key><Value/></Tag></Tags><Topics>\n</Topics><Status/></R>";
        let expected =
            json!({"Failed": [{"Id": " a&\rb"}], "Tags": [{"Key": "k", "Value": ""}], "Topics": [], "Status": ""});
        assert_eq!(to_json(document.as_bytes()).unwrap(), expected);
        for invalid in ["", "text", "<a>", "<a>&nbsp;</a>", &"<a>".repeat(100)] {
            assert!(to_json(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
