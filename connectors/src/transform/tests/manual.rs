//! The recipes of the manual.

use serde_json::{Value, json};

use super::*;

const PAGE: &str = include_str!("../../../../deploy/manual/bindings-transform.md");

/// Reads a message in the form in which a program sees it. What it leaves out is empty.
fn parse(text: &str) -> Message {
    let shown: Value = serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let text = |key: &str| shown[key].as_str().unwrap_or_default().to_owned();
    let body = shown["body"].as_str().map_or_else(|| shown["body"].to_string(), str::to_owned);
    let tags = serde_json::from_value(shown.get("tags").cloned().unwrap_or(json!({}))).unwrap();
    Message { id: text("id"), channel: text("channel"), tags, body: body.into(), ..Message::default() }
}

/// A recipe is a block with a program, and then a block in which each `in` is followed by its `out` lines.
#[test]
fn recipes_have_the_outputs_that_they_show() {
    let recipes = PAGE.split("\n## ").find(|section| section.starts_with("Recipes")).unwrap();
    let recipes: Vec<&str> = recipes.split("\n### ").skip(1).collect();
    assert!(recipes.len() >= 6);
    for recipe in recipes {
        let block =
            |language: &str| recipe.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap();
        let code = block("jq");
        let samples = format!("\n{}", block("text"));
        assert!(samples.starts_with("\nin  "), "{recipe}");
        for sample in samples.split("\nin  ").skip(1) {
            let mut messages = sample.split("\nout ").map(parse);
            let mut outputs = run(code, &messages.next().unwrap()).unwrap();
            for output in &mut outputs {
                output.output_number = 0;
                output.has_typed_values = false;
                output.channel = output.output_channel.take().unwrap_or_else(|| output.channel.clone());
            }
            assert_eq!(outputs, messages.collect::<Vec<_>>(), "{code}");
        }
    }
}
