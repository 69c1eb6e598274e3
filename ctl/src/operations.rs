//! Parses the conditions and operations of `txn` and `tx execute`.

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Transaction, Txn};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};

use crate::usage::UsageError;

pub(crate) const HELP: &str = "\
Conditions:
  if KEY=VALUE             the key has this value
  if KEY!=VALUE            the key exists and has another value
  unless KEY               the key does not exist
  unchanged KEY=REVISION   the key was last written at this revision, or does not exist if it is 0
If a key or value could be mistaken for an operator, pass three arguments: KEY = VALUE.
Operations:
  get KEY, put KEY=VALUE, del KEY";

/// Comparison operators from other languages. An argument that contains such an operator is refused instead of being
/// read as an unusual key or value.
const OTHER_COMPARISONS: [&str; 6] = ["==", ">=", "<=", " =", " !=", "~="];
const OTHER_ASSIGNMENTS: [&str; 6] = ["+=", "-=", "*=", ":=", " =", "!="];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operator {
    Equal,
    NotEqual,
}

/// Consumes `KEY=VALUE` or `KEY!=VALUE`. The operands are either one word, or three words (key, operator and value)
/// that are taken literally.
fn operands<'a>(verb: &str, words: &mut &'a [String]) -> Result<(&'a str, Operator, &'a str)> {
    if let [key, operator, value, rest @ ..] = *words
        && ["=", "!="].contains(&operator.as_str())
    {
        *words = rest;
        return Ok((key, if operator == "=" { Operator::Equal } else { Operator::NotEqual }, value));
    }
    let word = argument(verb, words)?;
    let form = if verb == "unchanged" { "KEY=REVISION" } else { "KEY=VALUE" };
    // For `unchanged`, split at the last `=`, because the key may contain `=` but a revision cannot.
    let position = if verb == "unchanged" { word.rfind('=') } else { word.find('=') };
    let refused = if verb == "put" { OTHER_ASSIGNMENTS } else { OTHER_COMPARISONS };
    let found = match position {
        Some(position) => {
            let (through, from) = (&word[..=position], &word[position..]);
            let is_reversed = |operator: &&str| from.strip_prefix(*operator).is_some_and(is_number);
            let adjacent = refused
                .into_iter()
                .find(|operator| through.ends_with(operator) || (verb != "put" && from.starts_with(operator)));
            adjacent.or_else(|| ["=>", "=<"].into_iter().find(is_reversed).filter(|_| verb != "put"))
        }
        None => ["<>", "<", ">"].into_iter().find(|operator| word.contains(operator)),
    };
    if let Some(operator) = found {
        let supported = match verb {
            "if" => "values are bytes, so use = or !=",
            "put" => "use = without spaces to set the whole value",
            _ => "use = without spaces",
        };
        let literal = form.replace('=', " = ");
        bail!(
            "{verb} {word}: {operator:?} is not supported: {supported}, or write {verb} {literal} to pass it literally"
        );
    }
    let position = position.with_context(|| format!("{verb} {word}: write {verb} {form}"))?;
    let (key, value) = (&word[..position], &word[position + 1..]);
    Ok(key.strip_suffix('!').map_or((key, Operator::Equal, value), |key| (key, Operator::NotEqual, value)))
}

fn is_number(text: &str) -> bool {
    text.trim().parse::<i64>().is_ok()
}

fn argument<'a>(verb: &str, words: &mut &'a [String]) -> Result<&'a str> {
    Ok(words.split_off_first().with_context(|| format!("{verb}: its argument is missing"))?)
}

/// Whether the argument of `unless` is more likely a comparison than a key.
fn is_comparison(word: &str) -> bool {
    let is_operator = |character| "=<>".contains(character);
    let compares_number = word.rsplit_once(is_operator).is_some_and(|(_, operand)| is_number(operand));
    compares_number || ["!=", "==", ">=", "<="].iter().any(|operator| word.trim_end_matches('=').contains(operator))
}

/// Consumes clauses until the words run out, or until the first verb for which `ends` returns true.
fn clauses(words: &mut &[String], ends: fn(&str) -> bool, allows_call: bool) -> Result<Txn> {
    let mut txn = Txn::new();
    while let Some((verb, rest)) = words.split_first().filter(|(verb, _)| !ends(verb)) {
        *words = rest;
        txn = match verb.as_str() {
            "if" => match operands(verb, words)? {
                (key, Operator::Equal, value) => txn.if_value(key, value),
                (key, Operator::NotEqual, value) => {
                    txn.compare(key, CompareResult::NotEqual, TargetUnion::Value(value.to_owned().into()))
                }
            },
            "unless" => {
                let key = argument(verb, words)?;
                ensure!(
                    !is_comparison(key),
                    "unless {key}: unless tests that a key does not exist: write if KEY!=VALUE to compare a value, or \
                     unchanged '{key}' = 0 if this is the key"
                );
                txn.if_absent(key)
            }
            "unchanged" => {
                let (key, operator, revision) = operands(verb, words)?;
                let parsed = revision.parse().ok().filter(|number| *number >= 0 && operator == Operator::Equal);
                let revision = parsed.with_context(|| format!("unchanged {key}: write unchanged KEY=REVISION"))?;
                txn.compare(key, CompareResult::Equal, TargetUnion::ModRevision(revision))
            }
            "get" => txn.get(argument(verb, words)?),
            "put" => {
                let (key, operator, value) = operands(verb, words)?;
                ensure!(operator == Operator::Equal, "put {key} != {value}: write put KEY=VALUE");
                txn.put(key, value)
            }
            "del" => txn.delete(argument(verb, words)?),
            "call" if allows_call => {
                let word = argument(verb, words)?;
                let (statement, parameters) = word.split_once('=').unwrap_or((word, "[]"));
                serde_json::from_str::<Vec<serde_json::Value>>(parameters)
                    .with_context(|| format!("call {word}: specify the parameters as a JSON array"))?;
                txn.call(statement, parameters)
            }
            _ if allows_call => bail!(
                "{verb}: use if, unless, unchanged, get, put, del or call; to name a participant, add a colon after its name"
            ),
            _ => bail!("{verb}: use if, unless, unchanged, get, put, del or one else"),
        };
    }
    Ok(txn)
}

pub(crate) fn txn(mut words: &[String]) -> Result<TxnRequest, UsageError> {
    let then = clauses(&mut words, |verb| verb == "else", false).map_err(UsageError::new)?;
    let otherwise = clauses(&mut words.get(1..).unwrap_or_default(), |_| false, false).map_err(UsageError::new)?;
    let otherwise = TxnRequest::from(otherwise);
    if !otherwise.compare.is_empty() {
        return Err(UsageError::new("else: conditions must come before `else`"));
    }
    Ok(TxnRequest { failure: otherwise.success, ..then.into() })
}

pub(crate) fn transaction(mut words: &[String]) -> Result<Transaction, UsageError> {
    let mut transaction = Transaction::new();
    while let Some(word) = words.split_off_first() {
        let unnamed = || UsageError::new(format!("{word}: name a participant first, as in stock: {word} …"));
        let name = word.strip_suffix(':').ok_or_else(unnamed)?;
        let share = clauses(&mut words, |verb| verb.ends_with(':'), true).map_err(UsageError::new)?;
        transaction = transaction.on(name, share);
    }
    Ok(transaction)
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::ExecuteRequest;

    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn keys_may_have_the_same_names_as_keywords() {
        let expected = Txn::new().if_absent("else").put("a", "b=c").otherwise(Txn::new().get("if"));
        assert_eq!(txn(&words("unless else put a=b=c else get if")).unwrap(), expected);
        let expected = Transaction::new()
            .on("a", Txn::new().if_value("k", "5").delete("b:"))
            .on("pg", Txn::new().put("f#0", "[1]"));
        let parsed = transaction(&words("a: if k=5 del b: pg: call f=[1]")).unwrap();
        assert_eq!(ExecuteRequest::from(parsed), expected.into());
    }

    #[test]
    fn conditions_support_the_not_equal_operator() {
        let differs = Txn::new().compare("stock", CompareResult::NotEqual, TargetUnion::Value("0".into()));
        for text in ["if stock!=0", "if stock != 0"] {
            assert_eq!(txn(&words(text)).unwrap(), differs.clone().into(), "{text}");
        }
    }

    #[test]
    fn unsupported_comparison_operators_are_refused() {
        let conditions =
            ["stock>=1", "stock<=1", "stock==5", "stock>1", "stock<>1", "stock=>1", "stock!==1", "stock = 5"];
        let others = [
            ["put", "stock-=1"],
            ["put", "stock+=1"],
            ["unless", "stock=0"],
            ["unless", "a!=b"],
            ["unchanged", "k>=5"],
        ];
        for clause in conditions.map(|condition| ["if", condition]).into_iter().chain(others) {
            let message = txn(&clause.map(str::to_owned)).unwrap_err().to_string();
            assert!(message.starts_with(&clause.join(" ")), "{message}");
        }
        assert!(txn(&words("unchanged k!=5")).is_err());
    }

    #[test]
    fn keys_and_values_may_contain_operator_characters() {
        let expected =
            Txn::new().if_value("a>", "=5").if_value("page", "<b>").if_absent("ns=prod/lock").if_absent("YQ==");
        let parsed = txn(&words("if a> = =5 if page=<b> unless ns=prod/lock unless YQ== put a+ = 1 put b==1"));
        assert_eq!(parsed.unwrap(), expected.put("a+", "1").put("b", "=1").into());
    }

    #[test]
    fn parse_errors_suggest_a_correction() {
        for (text, remedy) in [
            ("put a=1", "name a participant first"),
            ("a: put", "is missing"),
            ("a: put b", "put KEY=VALUE"),
            ("a: set b=1", "use if, unless"),
            ("a: call f=1", "JSON array"),
            ("a: unchanged k=x", "KEY=REVISION"),
        ] {
            let message = transaction(&words(text)).unwrap_err().to_string();
            assert!(message.contains(remedy), "{message}");
        }
    }
}
