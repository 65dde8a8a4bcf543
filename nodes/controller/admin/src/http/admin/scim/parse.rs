//! Parses SCIM filters, resources and PATCH operations. Attribute names ignore case, and attributes
//! that CVLAN does not store are ignored.

use crate::http::admin::scim::discovery::CORE;
use cvlan_core::id::UserId;
use cvlan_core::provider::provisioning::{GroupEdit, UserEdit};
use cvlan_runtime::base::problem::Problem;
use serde_json::Value;

/// Maximum number of comparisons in a filter.
const COMPARISONS_MAX: usize = 4;

/// An attribute path in lower case, without the URN of a core schema.
pub fn attribute(path: &str) -> String {
    let path = path.trim().to_ascii_lowercase();
    let unqualified = |schema: &&str| path.strip_prefix(&format!("{CORE}:{schema}:"));
    ["user", "group"].iter().find_map(unqualified).unwrap_or(&path).to_owned()
}

/// Parses `ATTRIBUTE eq "VALUE"`, joined by `and`. `members[value eq "…"]` compares `members`.
pub fn filter(text: &str) -> Result<Vec<(String, String)>, Problem> {
    comparisons(text).ok_or_else(|| {
        let detail =
            "only filters of the form ATTRIBUTE eq \"VALUE\", joined by and, are supported";
        Problem::invalid("filter_invalid", detail)
    })
}

fn comparisons(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut comparisons = Vec::new();
    while comparisons.len() < COMPARISONS_MAX {
        let (path, rest) = text.trim_start().split_once(' ')?;
        let rest = after_keyword(rest, "eq")?;
        let (value, rest) = comparison_value(rest.trim_start())?;
        let rest = rest.trim();
        let (name, rest) = match attribute(path).as_str() {
            "members[value" => ("members".to_owned(), rest.strip_prefix(']')?),
            "members.value" => ("members".to_owned(), rest),
            name => (name.to_owned(), rest),
        };
        comparisons.push((name, value));
        if rest.is_empty() {
            return Some(comparisons);
        }
        text = after_keyword(rest, "and")?;
    }
    None
}

/// A JSON string, and the text after it. Entra documents a last value without quotes.
fn comparison_value(text: &str) -> Option<(String, &str)> {
    if !text.is_empty() && !text.contains(['"', '\'', ' ', '(', ')', ']']) {
        return Some((text.to_owned(), ""));
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<String>();
    let value = values.next()?.ok()?;
    Some((value, text.get(values.byte_offset()..)?))
}

fn after_keyword<'t>(text: &'t str, keyword: &str) -> Option<&'t str> {
    let (word, rest) = text.trim_start().split_once(' ')?;
    word.eq_ignore_ascii_case(keyword).then_some(rest)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Op {
    Add,
    Replace,
    Remove,
}

/// A change of one attribute.
pub struct Operation<'b> {
    op: Op,
    path: String,
    value: &'b Value,
}

fn field<'b>(object: &'b Value, name: &str) -> Option<&'b Value> {
    let found = object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value).filter(|value| !value.is_null())
}

fn attributes_of(op: Op, object: &Value) -> Result<Vec<Operation<'_>>, Problem> {
    let object = object.as_object().ok_or_else(|| {
        Problem::invalid("body_invalid", "a resource, or a value without a path, must be an object")
    })?;
    let assigned = object.iter().filter(|(_, value)| !value.is_null());
    Ok(assigned.map(|(path, value)| Operation { op, path: attribute(path), value }).collect())
}

/// Reads the body of POST or PUT.
pub fn resource(body: &Value) -> Result<Vec<Operation<'_>>, Problem> {
    attributes_of(Op::Replace, body)
}

/// Reads a `PatchOp` (RFC 7644, section 3.5.2).
pub fn patch(body: &Value) -> Result<Vec<Operation<'_>>, Problem> {
    let invalid = |detail: &'static str| Problem::invalid("body_invalid", detail);
    let list = field(body, "Operations").and_then(Value::as_array);
    let mut operations = Vec::new();
    for operation in list.ok_or_else(|| invalid("a PATCH needs a list of Operations"))? {
        let op = field(operation, "op").and_then(Value::as_str).unwrap_or_default();
        let op = match op.to_ascii_lowercase().as_str() {
            "add" => Op::Add,
            "replace" => Op::Replace,
            "remove" => Op::Remove,
            _ => return Err(invalid("op must be add, replace or remove")),
        };
        let value = field(operation, "value").unwrap_or(&Value::Null);
        match field(operation, "path").and_then(Value::as_str).filter(|path| !path.is_empty()) {
            Some(path) => operations.push(Operation { op, path: attribute(path), value }),
            None if op == Op::Remove => {
                return Err(Problem::invalid("patch_path_missing", "remove needs a path"));
            }
            None => operations.extend(attributes_of(op, value)?),
        }
    }
    Ok(operations)
}

impl Operation<'_> {
    fn invalid(&self, expected: &str) -> Problem {
        Problem::invalid("attribute_invalid", format!("{} must be {expected}", self.path))
    }

    /// Entra may wrap a single value as `[{"value": …}]`.
    fn single(&self) -> Result<&Value, Problem> {
        if self.op == Op::Remove {
            let detail = format!("{} cannot be removed; replace it", self.path);
            return Err(Problem::invalid("attribute_required", detail));
        }
        Ok(self.value.get(0).and_then(|first| field(first, "value")).unwrap_or(self.value))
    }

    fn text(&self) -> Result<String, Problem> {
        let text = self.single()?.as_str();
        text.map(str::to_owned).ok_or_else(|| self.invalid("a string"))
    }

    /// Entra sends `"False"`.
    fn boolean(&self) -> Result<bool, Problem> {
        let parsed = |value: &Value| value.as_str()?.to_ascii_lowercase().parse().ok();
        let value = self.single()?;
        value.as_bool().or_else(|| parsed(value)).ok_or_else(|| self.invalid("true or false"))
    }

    /// A value that is not an id names no user, and is dropped.
    fn members(&self) -> Result<Vec<UserId>, Problem> {
        let members = match self.value {
            Value::Array(members) => members.as_slice(),
            Value::Null => &[],
            member => std::slice::from_ref(member),
        };
        let ids = members.iter().map(|member| field(member, "value")?.as_str());
        let ids: Option<Vec<_>> = ids.collect();
        let ids = ids.ok_or_else(|| self.invalid("a list of objects with a value"))?;
        Ok(ids.into_iter().filter_map(|id| id.parse().ok()).collect())
    }
}

/// Applies the operations to `edit`, in order.
pub fn user_edit(mut edit: UserEdit, operations: &[Operation<'_>]) -> Result<UserEdit, Problem> {
    edit.external_id = external_id(operations)?.or(edit.external_id);
    for operation in operations {
        match operation.path.as_str() {
            "username" => edit.external_name = Some(operation.text()?),

            "active" if operation.op == Op::Remove => edit.active = Some(false),
            "active" => edit.active = Some(operation.boolean()?),
            _ => {}
        }
    }
    Ok(edit)
}

/// Applies the operations to `edit`, in order.
pub fn group_edit(mut edit: GroupEdit, operations: &[Operation<'_>]) -> Result<GroupEdit, Problem> {
    for operation in operations {
        let removed = match (operation.path.as_str(), operation.op) {
            ("displayname", _) => {
                edit.name = Some(operation.text()?);
                continue;
            }
            ("members", Op::Remove) if !operation.value.is_null() => operation.members()?,
            ("members", op) => {
                if op != Op::Add {
                    edit.clears = true;
                    edit.added.clear();
                }
                edit.added.extend(operation.members()?);
                continue;
            }
            // An ignored removal would leave access in place, so an unknown form is an error.
            (path, op) if path.starts_with("members") => match comparisons(path).as_deref() {
                Some([(name, id)]) if name == "members" && op == Op::Remove => {
                    Vec::from_iter(id.parse::<UserId>().ok())
                }
                _ => {
                    let detail = "use members, or remove members[value eq \"ID\"]";
                    return Err(Problem::invalid("patch_path_invalid", detail));
                }
            },
            _ => continue,
        };
        for id in removed {
            edit.added.remove(&id);
            edit.removed.insert(id);
        }
    }
    Ok(edit)
}

/// The `externalId` after the operations; empty if they remove it, and `None` if they do not mention it.
pub fn external_id(operations: &[Operation<'_>]) -> Result<Option<String>, Problem> {
    let last = operations.iter().rfind(|it| it.path == "externalid");
    last.map(
        |it| if it.op == Op::Remove || it.value.is_null() { Ok(String::new()) } else { it.text() },
    )
    .transpose()
}

pub fn removes_active(operations: &[Operation<'_>]) -> bool {
    operations.iter().rfind(|it| it.path == "active").is_some_and(|it| it.op == Op::Remove)
}

/// The `displayName` after a PATCH; empty if the operations remove it. A malformed value is ignored.
pub fn patched_display_name(operations: &[Operation<'_>]) -> Option<String> {
    let last = operations.iter().rfind(|it| it.path == "displayname")?;
    if last.op == Op::Remove || last.value.is_null() {
        Some(String::new())
    } else {
        last.text().ok()
    }
}

/// The `displayName` of a whole user, or else its full `name`.
pub fn display_name(user: &Value) -> Option<String> {
    let text = |object: &Value, key: &str| {
        field(object, key)?.as_str().filter(|it| !it.is_empty()).map(str::to_owned)
    };
    text(user, "displayName").or_else(|| {
        let name = field(user, "name")?;
        text(name, "formatted")
            .or_else(|| Some(format!("{} {}", text(name, "givenName")?, text(name, "familyName")?)))
    })
}
