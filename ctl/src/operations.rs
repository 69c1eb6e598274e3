//! Parses the conditions and operations of `txn`, `tx execute` and `quorate-tx`.

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Transaction, Txn};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};

pub(crate) const HELP: &str = "\
Conditions:
  if KEY=VALUE             the key has this value
  unless KEY               the key does not exist
  unchanged KEY=REVISION   the key was last written at this revision
Operations:
  get KEY, put KEY=VALUE, del KEY";

/// Consumes pairs of words, up to the end or the first verb for which `ends` is true.
fn clauses(words: &mut &[String], ends: fn(&str) -> bool, allows_call: bool) -> Result<Txn> {
    let mut txn = Txn::new();
    while let Some(verb) = words.first().filter(|verb| !ends(verb)) {
        let word = words.get(1).with_context(|| format!("{verb}: its argument is missing"))?;
        let pair = || word.split_once('=').with_context(|| format!("{verb} {word}: write {verb} KEY=VALUE"));
        txn = match verb.as_str() {
            "if" => txn.if_value(pair()?.0, pair()?.1),
            "unless" => txn.if_absent(word),
            "unchanged" => {
                let parsed = word.rsplit_once('=').and_then(|(key, revision)| Some((key, revision.parse().ok()?)));
                let (key, revision) = parsed.with_context(|| format!("{verb} {word}: write {verb} KEY=REVISION"))?;
                txn.compare(key, CompareResult::Equal, TargetUnion::ModRevision(revision))
            }
            "get" => txn.get(word),
            "put" => txn.put(pair()?.0, pair()?.1),
            "del" => txn.delete(word),
            "call" if allows_call => {
                let (statement, parameters) = word.split_once('=').unwrap_or((word, "[]"));
                serde_json::from_str::<Vec<serde_json::Value>>(parameters)
                    .with_context(|| format!("call {word}: write the parameters as a JSON array"))?;
                txn.call(statement, parameters)
            }
            _ if allows_call => bail!(
                "{verb}: use if, unless, unchanged, get, put, del or call, or end a participant's name with a colon"
            ),
            _ => bail!("{verb}: use if, unless, unchanged, get, put, del or one else"),
        };
        *words = &words[2..];
    }
    Ok(txn)
}

pub(crate) fn txn(mut words: &[String]) -> Result<TxnRequest> {
    let then = clauses(&mut words, |verb| verb == "else", false)?;
    let otherwise = TxnRequest::from(clauses(&mut words.get(1..).unwrap_or_default(), |_| false, false)?);
    ensure!(otherwise.compare.is_empty(), "else: put all conditions before it");
    Ok(TxnRequest { failure: otherwise.success, ..then.into() })
}

pub(crate) fn transaction(mut words: &[String]) -> Result<Transaction> {
    let mut transaction = Transaction::new();
    while let Some(word) = words.split_off_first() {
        let name = word
            .strip_suffix(':')
            .with_context(|| format!("{word}: name a participant first, as in stock: {word} …"))?;
        transaction = transaction.on(name, clauses(&mut words, |verb| verb.ends_with(':'), true)?);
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
    fn keys_may_look_like_keywords() {
        let expected = Txn::new().if_absent("else").put("a", "b=c").otherwise(Txn::new().get("if"));
        assert_eq!(txn(&words("unless else put a=b=c else get if")).unwrap(), expected);
        let expected = Transaction::new()
            .on("a", Txn::new().if_value("k", "5").delete("b:"))
            .on("pg", Txn::new().put("f#0", "[1]"));
        let parsed = transaction(&words("a: if k=5 del b: pg: call f=[1]")).unwrap();
        assert_eq!(ExecuteRequest::from(parsed), expected.into());
    }

    #[test]
    fn errors_name_the_remedy() {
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
