//! Turns a parsed program into nodes: resolves its names, and groups its operators as jq does.

use bytes::Bytes;
use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::{self, BinaryOp, Def, Pattern};
use jaq_core::ops::Math;
use jaq_core::path::{Opt, Part};

use super::number::Number;
use super::syntax::Mistake;
use super::tokens::PARENTHESES;
use super::tree::{Argument, Fold, IDENTITY, Id, Native, Node, Operation};
use super::value::{Outcome, Value};
use super::{budget, functions};

/// What jq has for reaching outside the message.
const FORBIDDEN: [&str; 10] =
    ["$ENV", "$__prog_args", "debug", "env", "halt", "halt_error", "input", "input_filename", "inputs", "stderr"];

type Term<'a> = parse::Term<&'a str>;
type Compiled<'a, T = Id> = Result<T, Mistake<'a>>;

enum Name<'a> {
    /// It has no name if the compiler has introduced it.
    Variable(&'a str),
    Parameter(&'a str),
    Label(&'a str),
    /// Unlike the others, it has no binding at run time.
    Function(&'a str, Vec<&'a str>, Id),
}

struct Compiler<'a> {
    nodes: Vec<Node>,
    /// What is in scope, outermost first.
    names: Vec<Name<'a>>,
}

pub(super) struct Tree {
    pub(super) nodes: Vec<Node>,
    pub(super) root: Id,
    /// Whether the program calls the built-in `debezium`, rather than its own function of that name.
    pub(super) calls_debezium: bool,
}

pub(super) fn compile<'a>(prelude: &[Def<&'a str>], program: &Term<'a>) -> Compiled<'a, Tree> {
    let mut compiler = Compiler { nodes: vec![Node::Identity], names: Vec::new() };
    prelude.iter().try_for_each(|definition| compiler.define(definition))?;
    let debezium = compiler.names.iter().find_map(|name| match name {
        Name::Function("debezium", _, body) => Some(*body),
        _ => None,
    });

    let root = compiler.term(program)?;
    let calls_debezium =
        compiler.nodes.iter().any(|node| matches!(node, Node::Call { body, .. } if Some(*body) == debezium));
    Ok(Tree { nodes: compiler.nodes, root, calls_debezium })
}

impl<'a> Compiler<'a> {
    fn add(&mut self, node: Node) -> Id {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn native(&mut self, function: Native, operands: &[Id]) -> Id {
        self.add(Node::Apply(Operation::Native(function), operands.to_vec()))
    }

    fn text(&mut self, text: &str) -> Id {
        self.add(Node::String(Bytes::copy_from_slice(text.as_bytes())))
    }

    /// Returns the number of bindings after a position in `names`.
    fn distance(&self, position: usize) -> usize {
        self.names[position + 1..].iter().filter(|name| !matches!(name, Name::Function(..))).count()
    }

    fn define(&mut self, Def { name, args, body }: &Def<&'a str>) -> Compiled<'a, ()> {
        let entry = self.add(Node::Empty);
        self.names.push(Name::Function(name, args.clone(), entry));

        let outer = self.names.len();
        self.names.extend(args.iter().map(|name| Name::Parameter(name)));
        let body = self.term(body)?;
        self.names.truncate(outer);

        self.nodes[entry] = Node::Pipe(IDENTITY, body);
        Ok(())
    }

    fn term(&mut self, term: &Term<'a>) -> Compiled<'a> {
        let outer = self.names.len();
        let id = self.term_with_names(term);
        self.names.truncate(outer);
        id
    }

    /// Leaves the names that the term defines in scope.
    fn term_with_names(&mut self, term: &Term<'a>) -> Compiled<'a> {
        let node = match term {
            Term::Id => return Ok(IDENTITY),
            Term::Recurse => return self.call("recurse", &[]),
            Term::Num(text) => Node::Number(Number::parse(text).ok_or_else(|| undefined("number", text, ""))?),
            Term::Str(format, parts) => return self.string(format.unwrap_or("@text"), parts),
            Term::Arr(None) => Node::Array(self.add(Node::Empty)),
            Term::Arr(Some(items)) => Node::Array(self.term(items)?),
            Term::Obj(members) => self.object(members)?,
            Term::Neg(operand) => Node::Pipe(self.term(operand)?, self.native(|input, _| -input, &[])),
            Term::BinOp(left, BinaryOp::Pipe(Some(pattern)), right) => return self.binding(left, pattern, right),
            Term::BinOp(left, BinaryOp::Pipe(None), right) => Node::Pipe(self.term(left)?, self.term(right)?),
            Term::BinOp(..) => {
                let mut operands = Vec::new();
                let mut operators = Vec::new();
                flatten(term, &mut operands, &mut operators);
                return self.operators(&operands, &operators);
            }
            Term::Label(PARENTHESES, body) => return self.term(body),
            Term::Label(name, body) => {
                self.names.push(Name::Label(name));
                Node::Label(self.term(body)?)
            }
            Term::Break(name) => {
                let position = self.names.iter().rposition(|known| matches!(known, Name::Label(it) if it == name));
                Node::Break(self.distance(position.ok_or_else(|| undefined("label", name, ""))?))
            }
            Term::Var(name) => {
                let is_it = |known: &Name| matches!(known, Name::Variable(it) | Name::Parameter(it) if it == name);
                let position = self.names.iter().rposition(is_it);
                Node::Bound(self.distance(position.ok_or_else(|| undefined("variable", name, ""))?))
            }
            Term::Fold(name, source, pattern, arguments) => self.fold(name, source, pattern, arguments)?,
            Term::TryCatch(body, handler) => Node::Try(self.term(body)?, self.optional(handler.as_deref())?),
            Term::IfThenElse(branches, otherwise) => {
                let last = self.optional(otherwise.as_deref())?.unwrap_or(IDENTITY);
                return branches.iter().try_rfold(last, |otherwise, (condition, then)| {
                    let node = Node::If(self.term(condition)?, self.term(then)?, otherwise);
                    Ok(self.add(node))
                });
            }
            Term::Def(definitions, rest) => {
                definitions.iter().try_for_each(|definition| self.define(definition))?;
                return self.term(rest);
            }
            Term::Call(name, arguments) => return self.call(name, arguments),
            Term::Path(start, path) => {
                let start = self.term(start)?;
                return path.0.iter().try_fold(start, |target, (part, opt)| self.part(target, part, *opt));
            }
        };

        Ok(self.add(node))
    }

    fn optional(&mut self, term: Option<&Term<'a>>) -> Compiled<'a, Option<Id>> {
        term.map(|term| self.term(term)).transpose()
    }

    fn string(&mut self, format: &'a str, parts: &[StrPart<&'a str, Term<'a>>]) -> Compiled<'a> {
        let mut pieces = Vec::new();
        let mut text = String::new();
        for part in parts {
            match part {
                StrPart::Str(plain) => text.push_str(plain),
                StrPart::Char(escaped) => text.push(*escaped),
                StrPart::Term(term) => {
                    let formatted = Node::Pipe(self.term(term)?, self.call(format, &[])?);
                    pieces.extend([self.text(&std::mem::take(&mut text)), self.add(formatted)]);
                }
            }
        }

        let last = self.text(&text);
        if pieces.is_empty() {
            return Ok(last);
        }

        pieces.push(last);
        pieces.reverse();
        Ok(self.native(|_, pieces| functions::concatenate(pieces.iter().rev()), &pieces))
    }

    fn object(&mut self, members: &[(Term<'a>, Option<Term<'a>>)]) -> Compiled<'a, Node> {
        let mut operands = Vec::new();
        for (name, value) in members {
            let key = self.term(name)?;
            operands.extend(match (name, value) {
                (_, Some(value)) => [key, self.term(value)?],
                (Term::Var(name), None) => [self.text(&name[1..]), key],
                (Term::Str(_, parts), None) if parts.iter().any(|part| matches!(part, StrPart::Term(_))) => {
                    let keys = self.add(Node::Array(key));
                    let key = self.native(only_key, &[keys]);
                    [key, self.add(Node::Index { target: IDENTITY, key, is_optional: false })]
                }
                (_, None) => [key, self.add(Node::Index { target: IDENTITY, key, is_optional: false })],
            });
        }

        Ok(Node::Apply(Operation::Object, operands))
    }

    fn part(&mut self, target: Id, part: &Part<Term<'a>>, opt: Opt) -> Compiled<'a> {
        let is_optional = matches!(opt, Opt::Optional);
        let node = match part {
            Part::Index(key) => Node::Index { target, key: self.term(key)?, is_optional },
            Part::Range(None, None) => Node::Pipe(target, self.add(Node::Iterate { is_optional })),
            Part::Range(start, end) => {
                let null = self.native(|_, _| Ok(Value::Null), &[]);
                let start = self.optional(start.as_ref())?.unwrap_or(null);
                let end = self.optional(end.as_ref())?.unwrap_or(null);
                let bounds = vec![self.text("start"), start, self.text("end"), end];
                Node::Index { target, key: self.add(Node::Apply(Operation::Object, bounds)), is_optional }
            }
        };

        Ok(self.add(node))
    }

    fn binding(&mut self, source: &Term<'a>, pattern: &Pattern<&'a str>, body: &Term<'a>) -> Compiled<'a> {
        let source = self.term(source)?;
        let mut variables = Vec::new();
        self.pattern(pattern, &mut variables)?;

        let body = self.term(body)?;
        Ok([source].into_iter().chain(variables).rfold(body, |body, source| self.add(Node::Bind(source, body))))
    }

    /// Names the newest variable, and adds a variable for each part that the pattern takes from it.
    fn pattern(&mut self, pattern: &Pattern<&'a str>, variables: &mut Vec<Id>) -> Compiled<'a, ()> {
        let whole = self.names.len();
        self.names.push(Name::Variable(if let Pattern::Var(name) = pattern { name } else { "" }));

        let parts: Vec<_> = match pattern {
            Pattern::Var(_) => Vec::new(),
            Pattern::Arr(items) => items.iter().map(|item| (None, item)).collect(),
            Pattern::Obj(members) => members.iter().map(|(key, member)| (Some(key), member)).collect(),
        };

        for (index, (key, part)) in (0..).zip(parts) {
            let key = self.optional(key)?.unwrap_or_else(|| self.add(Node::Number(Number::Integer(index))));
            let source = self.add(Node::Bound(self.distance(whole)));
            let lookup = self.add(Node::Index { target: IDENTITY, key, is_optional: false });
            variables.push(self.add(Node::Pipe(source, lookup)));
            self.pattern(part, variables)?;
        }
        Ok(())
    }

    fn fold(
        &mut self,
        name: &'a str,
        source: &Term<'a>,
        pattern: &Pattern<&'a str>,
        arguments: &[Term<'a>],
    ) -> Compiled<'a, Node> {
        if !matches!((name, arguments.len()), (_, 2) | ("foreach", 3)) {
            return Err(undefined("function", name, &format!("/{}", arguments.len())));
        }

        let source = self.term(source)?;
        let start = self.term(&arguments[0])?;
        let mut variables = Vec::new();
        self.pattern(pattern, &mut variables)?;

        let update = self.term(&arguments[1])?;
        let extract = self.optional(arguments.get(2))?.or((name == "foreach").then_some(IDENTITY));
        Ok(Node::Fold(Fold { source, variables, start, update, extract }))
    }

    fn call(&mut self, name: &'a str, arguments: &[Term<'a>]) -> Compiled<'a> {
        let arity = arguments.len();
        let ids = arguments.iter().map(|argument| self.term(argument)).collect::<Compiled<Vec<_>>>()?;
        let position = self.names.iter().rposition(|known| match known {
            Name::Function(known, parameters, _) => *known == name && parameters.len() == arity,
            Name::Parameter(known) => *known == name && arity == 0,
            Name::Variable(_) | Name::Label(_) => false,
        });

        let node = match position.map(|position| (&self.names[position], self.distance(position))) {
            Some((Name::Function(_, parameters, body), distance)) => {
                let pass = |(name, id): (&&str, Id)| {
                    if name.starts_with('$') { Argument::Value(id) } else { Argument::Filter(id) }
                };
                Node::Call { body: *body, distance, arguments: parameters.iter().zip(ids).map(pass).collect() }
            }
            Some((_, distance)) => Node::Bound(distance),
            None => built_in(name, ids).ok_or_else(|| undefined("function", name, &format!("/{arity}")))?,
        };

        Ok(self.add(node))
    }

    /// Splits a chain at the operator that binds least.
    fn operators(&mut self, operands: &[&Term<'a>], operators: &[&BinaryOp<&'a str>]) -> Compiled<'a> {
        let weakest = operators.iter().enumerate().min_by_key(|(at, operator)| {
            let groups_left = matches!(operator, BinaryOp::Math(_) | BinaryOp::Cmp(_));
            (precedence(operator), if groups_left { usize::MAX - at } else { *at })
        });
        let Some((at, operator)) = weakest else { return self.term(operands[0]) };

        // These assignments keep the value of their right side in a variable while their left side runs.
        let outer = self.names.len();
        if matches!(operator, BinaryOp::Assign | BinaryOp::UpdateMath(_) | BinaryOp::UpdateAlt) {
            self.names.push(Name::Variable(""));
        }
        let left = self.operators(&operands[..=at], &operators[..at])?;
        self.names.truncate(outer);

        let right = self.operators(&operands[at + 1..], &operators[at + 1..])?;
        let node = self.operator(left, operator, right);
        Ok(self.add(node))
    }

    fn operator(&mut self, left: Id, operator: &BinaryOp<&str>, right: Id) -> Node {
        let truth: Native = |_, operands| Ok(operands[0].is_true().into());
        let update = match operator {
            BinaryOp::Pipe(_) => return Node::Pipe(left, right),
            BinaryOp::Comma => return Node::Comma(left, right),
            BinaryOp::Alt => return Node::Alternative(left, right),
            BinaryOp::Or => {
                return Node::If(left, self.native(|_, _| Ok(true.into()), &[]), self.native(truth, &[right]));
            }
            BinaryOp::And => {
                return Node::If(left, self.native(truth, &[right]), self.native(|_, _| Ok(false.into()), &[]));
            }
            BinaryOp::Math(math) => return Node::Apply(Operation::Math(*math), vec![right, left]),
            BinaryOp::Cmp(comparison) => return Node::Apply(Operation::Compare(*comparison), vec![right, left]),
            BinaryOp::Update => return Node::Update(left, right),
            BinaryOp::Assign => Node::Bound(0),
            BinaryOp::UpdateMath(math) => Node::Apply(Operation::Math(*math), vec![self.add(Node::Bound(0)), IDENTITY]),
            BinaryOp::UpdateAlt => Node::Alternative(IDENTITY, self.add(Node::Bound(0))),
        };

        let update = self.add(update);
        Node::Bind(right, self.add(Node::Update(left, update)))
    }
}

fn only_key(_: Value, operands: &[Value]) -> Outcome {
    match operands[0].as_array()? {
        [key] => Ok(key.clone()),
        _ => budget::unsupported("a key with several outputs and no value"),
    }
}

fn built_in(name: &str, arguments: Vec<Id>) -> Option<Node> {
    Some(match (name, arguments.len()) {
        ("empty", 0) => Node::Empty,
        ("path", 1) => Node::Path(arguments[0]),
        ("getpath", 1) => Node::Apply(Operation::GetPath, arguments),
        ("range", 2) => Node::Apply(Operation::Range, arguments),
        ("_search", 3) => Node::Apply(Operation::Search, arguments),
        (_, arity) => {
            Node::Apply(Operation::Native(functions::find(name, arity)?), arguments.into_iter().rev().collect())
        }
    })
}

/// Undoes the parser's grouping, in which `//` and `%` bind more tightly than in jq.
fn flatten<'t, 'a>(term: &'t Term<'a>, operands: &mut Vec<&'t Term<'a>>, operators: &mut Vec<&'t BinaryOp<&'a str>>) {
    match term {
        Term::BinOp(left, operator, right) if !matches!(operator, BinaryOp::Pipe(_)) => {
            flatten(left, operands, operators);
            operators.push(operator);
            flatten(right, operands, operators);
        }
        _ => operands.push(term),
    }
}

fn precedence(operator: &BinaryOp<&str>) -> u8 {
    match operator {
        BinaryOp::Pipe(_) | BinaryOp::Comma => 0,
        BinaryOp::Alt => 1,
        BinaryOp::Assign | BinaryOp::Update | BinaryOp::UpdateMath(_) | BinaryOp::UpdateAlt => 2,
        BinaryOp::Or => 3,
        BinaryOp::And => 4,
        BinaryOp::Cmp(_) => 5,
        BinaryOp::Math(Math::Add | Math::Sub) => 6,
        BinaryOp::Math(_) => 7,
    }
}

fn undefined<'a>(kind: &str, name: &'a str, suffix: &str) -> Mistake<'a> {
    let text = if FORBIDDEN.contains(&name) {
        format!("`{name}` is not allowed, because a program sees only its message")
    } else {
        format!("there is no {kind} `{name}{suffix}`")
    };
    Mistake { at: name, text }
}
