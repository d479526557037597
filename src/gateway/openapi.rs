//! Describes a protocol's requests in OpenAPI 3.1, with the encoding of [`anabranch::json`].

use anabranch::core::data::{Data, Schema};
use anabranch::core::node::{Protocol, RequestInfo};
use anabranch::json::Json;
use serde_json::{Map, Value, json};

pub(super) fn describe(protocol: &dyn Protocol) -> Value {
    let path = |info: &RequestInfo| {
        (format!("/{}", info.name), json!({ "post": operation(info, protocol.roles()) }))
    };
    json!({
        "openapi": "3.1.0",
        "info": { "title": protocol.name(), "version": format!("{:016x}", protocol.fingerprint()) },
        "paths": Map::from_iter(protocol.requests().iter().map(path)),
        "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } } },
        "security": [{}, { "token": [] }],
    })
}

fn operation(info: &RequestInfo, roles: &[&str]) -> Value {
    let content = |schema: Value| json!({ "application/json": { "schema": schema } });
    let response =
        |description: &str, schema: Value| json!({ "description": description, "content": content(schema) });
    let failure = |outcome: &str, member: &str, schema: Value| {
        let properties = json!({ "outcome": { "const": outcome }, member: schema });
        json!({ "type": "object", "properties": properties, "required": ["outcome", member] })
    };
    let why = |outcome: &str| failure(outcome, "why", json!({ "type": "string" }));
    let columns =
        |columns: &[(&str, Schema)]| object(columns.iter().map(|(name, schema)| (*name, schema)), roles);
    let mut responses = json!({
        "200": response("The response.", columns(&info.reply)),
        "400": response("The arguments are invalid. The request was not sent.", why("invalid")),
        "503": response("The request was not sent, and may be repeated.", why("not sent")),
        "504": response("The request may or may not have been executed. Repeating it makes a new request.", why("unknown")),
    });
    if let Some(error) = &info.error {
        responses["422"] =
            response("The protocol refused the request.", failure("refused", "error", schema(error, roles)));
    }
    json!({
        "operationId": info.name,
        "requestBody": { "required": !info.args.is_empty(), "content": content(columns(&info.args)) },
        "responses": responses,
    })
}

fn object<'a>(fields: impl Iterator<Item = (&'a str, &'a Schema)> + Clone, roles: &[&str]) -> Value {
    let required = fields.clone().filter(|(_, field)| !matches!(field, Schema::Option(_) | Schema::Unit));
    json!({
        "type": "object",
        "properties": Map::from_iter(fields.map(|(name, field)| (name.to_string(), schema(field, roles)))),
        "required": Vec::from_iter(required.map(|(name, _)| name)),
        "additionalProperties": false,
    })
}

fn array<'a>(items: impl ExactSizeIterator<Item = &'a Schema>, roles: &[&str]) -> Value {
    let length = items.len();
    let items = Vec::from_iter(items.map(|item| schema(item, roles)));
    json!({ "type": "array", "prefixItems": items, "minItems": length, "maxItems": length })
}

/// The fields of a struct or variant.
fn fields(fields: &[(String, Schema)], roles: &[&str]) -> Value {
    match fields {
        [(name, only)] if name == "0" => schema(only, roles),
        [(name, _), ..] if name == "0" => array(fields.iter().map(|(_, field)| field), roles),
        _ => object(fields.iter().map(|(name, field)| (&**name, field)), roles),
    }
}

fn schema(of: &Schema, roles: &[&str]) -> Value {
    let text = |description: &str| json!({ "type": "string", "description": description });
    match of {
        _ if *of == Json::schema() => json!({}),
        Schema::Unit => json!({ "type": "null" }),
        Schema::Bool => json!({ "type": "boolean" }),
        Schema::Int { signed, bits: bits @ ..=32 } => {
            let least = if *signed { -(1_i64 << (bits - 1)) } else { 0 };
            json!({ "type": "integer", "minimum": least, "maximum": least + (1_i64 << bits) - 1 })
        }
        Schema::Int { .. } => json!({
            "type": ["integer", "string"],
            "pattern": "^-?[0-9]+$",
            "description": format!("`{of}`. From 2^53 on, responses have it as a string."),
        }),
        Schema::Str => json!({ "type": "string" }),
        Schema::Duration => text("A duration, such as `500ms`."),
        Schema::Bytes => {
            text("Bytes: plain text, `0x` and hexadecimal digits, or a quoted literal with escapes.")
        }
        Schema::Addr(role) => text(&format!("An instance, such as `{}.0`.", roles[usize::from(*role)])),
        Schema::Id | Schema::Req => text(&format!("An `{of}`, as a response has given it.")),
        Schema::Tuple(items) => array(items.iter(), roles),
        Schema::List(item) => json!({ "type": "array", "items": schema(item, roles) }),
        Schema::Option(item) => {
            let mut all = vec![schema(item, roles), json!({ "type": "null" })];
            if matches!(**item, Schema::Option(_) | Schema::Unit) {
                all.push(object([("Some", &**item)].into_iter(), roles));
            }
            json!({ "anyOf": all })
        }
        Schema::Struct(name, own) => json!({ "title": name, "allOf": [fields(own, roles)] }),
        Schema::Enum(name, variants) => {
            let variant = |(name, own): &(String, Vec<(String, Schema)>)| match own.is_empty() {
                true => json!({ "const": name }),
                false => json!({
                    "type": "object", "properties": { name: fields(own, roles) }, "required": [name], "additionalProperties": false,
                }),
            };
            json!({ "title": name, "oneOf": Vec::from_iter(variants.iter().map(variant)) })
        }
    }
}
