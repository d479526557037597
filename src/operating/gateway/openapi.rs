//! Describes a protocol's requests in OpenAPI 3.1, with the encoding of [`anabranch::json`].

use super::outcome::{self, NOT_SENT, REFUSED, UNKNOWN};
use anabranch::core::data::Schema;
use anabranch::core::node::{Protocol, RequestInfo};
use anabranch::json::is_json;
use hyper::StatusCode;
use serde_json::{Map, Value, json};

/// The statuses that any request may get, besides 200.
const ERRORS: [(StatusCode, &str); 9] = [
    (StatusCode::BAD_REQUEST, "The arguments are invalid. The request was not sent."),
    (StatusCode::UNAUTHORIZED, "The token is missing or wrong. The request was not sent."),
    (StatusCode::FORBIDDEN, "The request comes from a page of another site, and was not sent."),
    (StatusCode::NOT_FOUND, "There is no such request."),
    (StatusCode::METHOD_NOT_ALLOWED, "The method is not POST."),
    (StatusCode::PAYLOAD_TOO_LARGE, "The body is too long. The request was not sent."),
    (
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "The body is compressed, or is not UTF-8. The request was not sent.",
    ),
    (UNKNOWN, "The request may or may not have been executed. Repeating it makes a new request."),
    (NOT_SENT, "The request was not sent, and may be repeated."),
];

pub(super) fn describe(protocol: &dyn Protocol) -> Value {
    let mut schemas = Schemas { roles: protocol.roles, named: Map::new() };
    let outcomes = [StatusCode::BAD_REQUEST, NOT_SENT, UNKNOWN].map(outcome::name);
    let error = schemas.name("GatewayError", error(json!({ "type": "string", "enum": outcomes })));
    let path =
        |info: &RequestInfo| (format!("/{}", info.name), json!({ "post": schemas.operation(info, &error) }));
    let paths = Map::from_iter(protocol.requests.iter().map(path));
    json!({
        "openapi": "3.1.0",
        "info": { "title": protocol.name, "version": format!("{:016x}", protocol.fingerprint) },
        "paths": paths,
        "components": {
            "schemas": schemas.named,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
        "security": [{}, { "token": [] }],
    })
}

/// The schema of an error's body.
fn error(outcome: Value) -> Value {
    let properties = json!({ "outcome": outcome, "why": { "type": "string" } });
    json!({ "type": "object", "properties": properties, "required": ["outcome", "why"] })
}

/// The letters and digits of a name, with each word capitalized.
fn camel_case(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| word[..1].to_ascii_uppercase() + &word[1..]).collect()
}

struct Schemas<'p> {
    roles: &'p [&'p str],
    named: Map<String, Value>,
}

impl Schemas<'_> {
    /// A reference to a shared schema. Different types of one name, as those of a generic enum are, get numbers.
    fn name(&mut self, name: &str, schema: Value) -> Value {
        let name = Some(camel_case(name)).filter(|name| !name.is_empty()).unwrap_or_else(|| "Type".into());
        let numbered = (2..).map(|number| format!("{name}{number}"));
        let mut names = [name.clone()].into_iter().chain(numbered);
        let name =
            names.find(|name| self.named.get(name).is_none_or(|known| *known == schema)).unwrap_or_default();
        let reference = json!({ "$ref": format!("#/components/schemas/{name}") });
        self.named.insert(name, schema);
        reference
    }

    fn operation(&mut self, info: &RequestInfo, any_error: &Value) -> Value {
        let content = |schema: &Value| json!({ "application/json": { "schema": schema } });
        let response =
            |description: &str, schema| json!({ "description": description, "content": content(schema) });
        let titled = |mut schema: Value, suffix: &str| {
            schema["title"] = (camel_case(info.name) + suffix).into();
            schema
        };
        let (arguments, reply) =
            (titled(self.object(&info.args), "Request"), titled(self.object(&info.reply), "Reply"));
        let errors =
            ERRORS.map(|(status, description)| (status.as_str().into(), response(description, any_error)));
        let mut responses = Map::from_iter(errors);
        responses.insert("200".into(), response("The response.", &reply));
        let mut refusal = titled(error(json!({ "const": outcome::name(REFUSED) })), "Refusal");
        if let Some(error) = &info.error {
            refusal["properties"]["error"] = self.schema(error);
            refusal["required"] = json!(["outcome", "why", "error"]);
            responses
                .insert(REFUSED.as_str().into(), response("The protocol refused the request.", &refusal));
        }
        json!({
            "operationId": info.name,
            "description": info.docs,
            "requestBody": { "required": !info.args.is_empty(), "content": content(&arguments) },
            "responses": responses,
        })
    }

    fn object(&mut self, fields: &[(impl AsRef<str>, Schema)]) -> Value {
        let required = fields.iter().filter(|(_, field)| !matches!(field, Schema::Option(_) | Schema::Unit));
        json!({
            "type": "object",
            "properties": Map::from_iter(fields.iter().map(|(name, field)| (name.as_ref().into(), self.schema(field)))),
            "required": Vec::from_iter(required.map(|(name, _)| name.as_ref())),
            "additionalProperties": false,
        })
    }

    fn array<'a>(&mut self, items: impl Iterator<Item = &'a Schema>) -> Value {
        let items = Vec::from_iter(items.map(|item| self.schema(item)));
        json!({ "type": "array", "minItems": items.len(), "maxItems": items.len(), "prefixItems": items })
    }

    /// The fields of a struct or variant.
    fn fields(&mut self, fields: &[(String, Schema)]) -> Value {
        match fields {
            [(name, only)] if name == "0" => self.schema(only),
            [(name, _), ..] if name == "0" => self.array(fields.iter().map(|(_, field)| field)),
            _ => self.object(fields),
        }
    }

    fn variant(&mut self, of: &str, (name, fields): &(String, Vec<(String, Schema)>)) -> Value {
        if fields.is_empty() {
            return json!({ "type": "string", "const": name });
        }
        let properties = json!({ name: self.fields(fields) });
        let schema = json!({ "type": "object", "properties": properties, "required": [name], "additionalProperties": false });
        self.name(&format!("{of} {name}"), schema)
    }

    fn schema(&mut self, of: &Schema) -> Value {
        let text = |description: &str| json!({ "type": "string", "description": description });
        match of {
            _ if is_json(of) => json!({}),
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
            Schema::Bytes => json!({ "type": "string", "format": "byte", "contentEncoding": "base64" }),
            Schema::Addr(role) => {
                text(&format!("An instance, such as `{}.0`.", self.roles[usize::from(*role)]))
            }
            Schema::Id | Schema::Req => text(&format!("An `{of}`, as a response has given it.")),
            Schema::Tuple(items) => self.array(items.iter()),
            Schema::List(item) => json!({ "type": "array", "items": self.schema(item) }),
            Schema::Option(item) => {
                let mut all = vec![self.schema(item), json!({ "type": "null" })];
                if matches!(**item, Schema::Option(_) | Schema::Unit) {
                    all.push(self.object(&[("Some", (**item).clone())]));
                }
                json!({ "anyOf": all })
            }
            Schema::Struct(name, fields) => {
                let schema = self.fields(fields);
                self.name(name, schema)
            }
            Schema::Enum(name, variants) => {
                let variants = Vec::from_iter(variants.iter().map(|variant| self.variant(name, variant)));
                self.name(name, json!({ "oneOf": variants }))
            }
        }
    }
}
