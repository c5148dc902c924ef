//! The Lua 5.1 of a thread, and the conversions between its values, RESP2 and MessagePack. `sandbox.lua` has a script's globals.
//! A script has no `cjson`, `bit` or `struct`, and its errors name no line.

use std::cell::RefCell;

use dynomite_log::Value as Reply;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::sha;
use mlua::{Function, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic};

use super::NULL;
use super::scripts::Session;

/// `cmsgpack` writes nil for a table below this depth.
const PACKED_DEPTH_MAX: usize = 16;

pub struct Compiled(Function);

struct Interpreter {
    lua: Lua,
    globals: Table,
    run: Function,
}

thread_local! {
    static INTERPRETER: Interpreter = Interpreter::new().expect("the sandbox is valid Lua");
    static SESSION: RefCell<Option<Session>> = const { RefCell::new(None) };
}

fn with_session<T>(act: impl FnOnce(&mut Session) -> T) -> T {
    SESSION.with_borrow_mut(|session| act(session.as_mut().expect("a script is running")))
}

impl Interpreter {
    fn new() -> mlua::Result<Interpreter> {
        let libraries = StdLib::MATH | StdLib::STRING | StdLib::TABLE;
        // A script's `pcall` must not hide a panic of the datastore.
        let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
        let format: Function = lua.globals().get::<Table>("string")?.get("format")?;
        let functions = (
            lua.create_function(move |lua, words: Variadic<Value>| command(lua, &format, &words))?,
            lua.create_function(|lua, values: Variadic<Value>| {
                let mut packed = Vec::new();
                values.iter().try_for_each(|value| pack(value, 0, &mut packed))?;
                lua.create_string(packed)
            })?,
            lua.create_function(|lua, text: LuaString| lua.create_string(sha(&text.as_bytes())))?,
            lua.create_function(|_, ()| Ok(with_session(Session::random)))?,
        );
        let (globals, run) = lua.load(include_str!("sandbox.lua")).set_name("=sandbox").call(functions)?;
        Ok(Interpreter { lua, globals, run })
    }
}

/// Returns the compiler's message for an invalid script.
pub fn compile(text: &[u8]) -> Result<Compiled, String> {
    INTERPRETER.with(|Interpreter { lua, globals, .. }| {
        match lua.load(text).set_name("@user_script").set_environment(globals.clone()).into_function() {
            Ok(function) => Ok(Compiled(function)),
            Err(mlua::Error::SyntaxError { message, .. }) => Err(one_line(message.as_bytes())),
            Err(error) => panic!("Lua has failed: {error}"),
        }
    })
}

/// Runs a script, and appends its reply. Returns the session, and the text of an error that the script has thrown.
pub fn run(
    script: &Compiled,
    session: Session,
    keys: &[&[u8]],
    arguments: &[&[u8]],
    out: &mut Vec<u8>,
) -> (Session, Result<(), String>) {
    SESSION.set(Some(session));
    let result = INTERPRETER.with(|Interpreter { lua, run, .. }| {
        let list = |words: &[&[u8]]| lua.create_sequence_from(words.iter().map(LuaString::wrap));
        match run.call::<(Option<LuaString>, Value)>((&script.0, list(keys)?, list(arguments)?))? {
            (Some(problem), _) => Ok(Err(one_line(&problem.as_bytes()))),
            (None, value) => write_reply(&value, out).map(Ok),
        }
    });
    (SESSION.take().expect("the script has left its session"), result.expect("the sandbox catches a script's errors"))
}

fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

/// Implements `redis.pcall`. `format` is `string.format`.
fn command(lua: &Lua, format: &Function, values: &[Value]) -> mlua::Result<Value> {
    let (mut words, mut reply) = (Vec::with_capacity(values.len()), Vec::new());
    for value in values {
        words.push(match value {
            Value::String(text) => text.as_bytes(),
            Value::Integer(_) | Value::Number(_) => format.call::<LuaString>(("%.17g", value))?.as_bytes(),
            _ => {
                return to_lua(
                    lua,
                    &Reply::Line(b"-ERR Lua redis lib command arguments must be strings or integers\r\n"),
                );
            }
        });
    }
    with_session(|session| session.call(&words.iter().map(|word| &word[..]).collect::<Vec<_>>(), &mut reply));
    to_lua(lua, &Reply::of(&reply))
}

fn to_lua(lua: &Lua, reply: &Reply<'_>) -> mlua::Result<Value> {
    Ok(match reply {
        Reply::Null => Value::Boolean(false),
        Reply::Integer(number) => Value::Number(*number as f64),
        Reply::Text(text) => Value::String(lua.create_string(text)?),
        Reply::List(parts) => {
            let parts = parts.iter().map(|part| to_lua(lua, part)).collect::<mlua::Result<Vec<_>>>()?;
            Value::Table(lua.create_sequence_from(parts)?)
        }
        Reply::Line(line) => {
            let field = (if line[0] == b'-' { "err" } else { "ok" }, lua.create_string(&line[1..line.len() - 2])?);
            Value::Table(lua.create_table_from([field])?)
        }
    })
}

fn write_reply(value: &Value, out: &mut Vec<u8>) -> mlua::Result<()> {
    match value {
        Value::Boolean(true) => encode::integer(1, out),
        Value::Integer(number) => encode::integer(*number, out),
        Value::Number(number) => encode::integer(*number as i64, out),
        Value::String(text) => encode::bulk(&text.as_bytes(), out),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Value::String(text), _) => encode::error(&one_line(&text.as_bytes()), out),
            (_, Value::String(text)) => encode::status(&one_line(&text.as_bytes()), out),
            _ => {
                let parts = table.sequence_values().collect::<mlua::Result<Vec<Value>>>()?;
                encode::array_head(parts.len(), out);
                parts.iter().try_for_each(|part| write_reply(part, out))?;
            }
        },
        _ => out.extend_from_slice(NULL),
    }
    Ok(())
}

/// Appends a tag, and the last `len` bytes of a number.
fn pack_number(tag: u8, number: u64, len: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&number.to_be_bytes()[8 - len..]);
}

/// Appends the head of an array or a map. `short` and `long` are its tags for up to 15 elements, and for a count in two bytes.
fn pack_head(short: u8, long: u8, count: usize, out: &mut Vec<u8>) {
    match count {
        ..16 => out.push(short | count as u8),
        16..0x1_0000 => pack_number(long, count as u64, 2, out),
        _ => pack_number(long + 1, count as u64, 4, out),
    }
}

/// Implements `cmsgpack.pack` for one value.
fn pack(value: &Value, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    match value {
        Value::Boolean(is_true) => out.push(0xc2 | u8::from(*is_true)),
        Value::Integer(number @ -32..128) => out.push(*number as u8),
        Value::Integer(number) => {
            let fits = |bits: u32| if *number < 0 { *number >> (bits - 1) == -1 } else { *number >> bits == 0 };
            let size = (0..3).find(|size| fits(8 << size)).unwrap_or(3);
            pack_number(if *number < 0 { 0xd0 } else { 0xcc } + size, *number as u64, 1 << size, out);
        }
        Value::Number(number) if f64::from(*number as f32) == *number => {
            pack_number(0xca, (*number as f32).to_bits().into(), 4, out);
        }
        Value::Number(number) => pack_number(0xcb, number.to_bits(), 8, out),
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() as u64 {
                len @ ..32 => out.push(0xa0 | len as u8),
                len @ 32..0x100 => pack_number(0xd9, len, 1, out),
                len @ 0x100..0x1_0000 => pack_number(0xda, len, 2, out),
                len => pack_number(0xdb, len, 4, out),
            }
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => {
            let mut pairs = table.pairs().collect::<mlua::Result<Vec<(Value, Value)>>>()?;
            let count = pairs.len();
            if pairs.iter().all(|(key, _)| key.as_integer().is_some_and(|at| (1..=count as i64).contains(&at))) {
                pairs.sort_by_key(|(key, _)| key.as_integer());
                pack_head(0x90, 0xdc, count, out);
                pairs.iter().try_for_each(|(_, value)| pack(value, depth + 1, out))?;
            } else {
                pack_head(0x80, 0xde, count, out);
                pairs.iter().flat_map(|(key, value)| [key, value]).try_for_each(|part| pack(part, depth + 1, out))?;
            }
        }
        _ => out.push(0xc0),
    }
    Ok(())
}
