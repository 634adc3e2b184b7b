//! Transactions over HTTP.

use super::{
    codes,
    messages::{NewParticipant, ShownTransaction, TransactionList, TransactionRequest},
    participants::database,
};
use crate::{Coordinator, Decision, Party, Proposal, RunError};
use outrigger_kernel::StorageName;
use outrigger_keyspace::StoreFault;
use outrigger_resources::{json, spellings};
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    fresh_id,
    http::{Exchange, Request, answer::Json, query::Parameter},
    idempotency::{digest, key_in},
    names, parameters, routes,
};
use std::{collections::BTreeSet, time::Duration};

const PARTICIPANTS_MAX: usize = 32;
const STATEMENTS_MAX: usize = 1_000;
/// The longest id, so that the name of a branch fits PostgreSQL's 200 bytes.
const ID_BYTES_MAX: usize = 100;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
const AFTER_RESTORE: &str = "may or may not be committed: the store was restored, and an operator has yet to decide (`outrigger restored list`)";

routes! {
    /// Commits work in all participants or in none. The response is 200 if it is committed, even while participants are in doubt.
    RunTransaction: App POST ALPHA1 "transactions" {
        headers: ["Idempotency-Key"],
        json: TransactionRequest,
        answer: Json<ShownTransaction>,
        handler: run,
    }
    /// Lists the transactions that are being prepared, or have participants in doubt.
    ListTransactions: Read GET ALPHA1 "transactions" {
        console: Read,
        query: CoordinatorQuery,
        answer: Json<TransactionList>,
        handler: list,
    }
    /// Returns a transaction. One that is not found is presumed to be aborted.
    GetTransaction: Read GET ALPHA1 "transactions/{id}" {
        console: Read,
        query: CoordinatorQuery,
        answer: Json<ShownTransaction>,
        handler: get,
    }
    /// Stops telling the participants that are in doubt, because they are gone or an operator has settled them.
    ForgetTransaction: Admin POST ALPHA1 "transactions/{id}/forget" {
        console: Write,
        answer: Json<ShownTransaction>,
        handler: forget,
    }
}

parameters! {
    /// Whose transactions are meant.
    CoordinatorQuery {
        /// The app that coordinates them, with the same store; by default the caller's own. For one transaction it may be `ID.NAMESPACE`.
        app_id: Parameter = "appID",
    }
}

impl CoordinatorQuery {
    fn app(&self, host: &Host) -> Result<StorageName, Fault> {
        match self.app_id.get().filter(|id| !id.is_empty()) {
            Some(id) if id.contains('/') || id.len() > 255 => {
                Err(malformed("appID is the id of an app of the same namespace"))
            }
            id => Ok(StorageName::new(&host.namespace, id.unwrap_or(&host.app_id))),
        }
    }
}

fn coordinator(host: &Host) -> Result<&Coordinator, Fault> {
    host.part().get().ok_or_else(|| Fault::new(&codes::STORE, "the runtime has no store"))
}

fn store_fault(fault: StoreFault) -> Fault {
    Fault::new(&codes::STORE, format!("the store of transactions has failed: {fault}"))
        .of_store(&fault)
}

fn checked(id: &str) -> Result<&str, Fault> {
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte));
    let is_valid = is_plain && id.len() <= ID_BYTES_MAX && !id.trim_matches('.').is_empty();
    is_valid.then_some(id).ok_or_else(|| {
        malformed(
            "the id of a transaction has 1 to 100 letters, digits and -_.:, and not only dots",
        )
    })
}

fn party(host: &Host, participant: NewParticipant) -> Result<(Party, json::Json), Fault> {
    match participant {
        NewParticipant {
            app: Some(name),
            path: Some(path),
            data,
            binding: None,
            statements: None,
        } if !path.contains(['?', '#']) && name.len() + path.len() <= 2_048 => {
            let path = Some(spellings::url::legal(path.trim_end_matches('/')));
            Ok((Party { name, path, ..Party::default() }, data.unwrap_or(json::Json::NULL)))
        }
        NewParticipant {
            app: None,
            path: None,
            data: None,
            binding: Some(name),
            statements: Some(statements),
        } if (1..=STATEMENTS_MAX).contains(&statements.len()) => {
            database(host, &name).map_err(|error| malformed(&error.to_string()))?;
            Ok((Party { name, ..Party::default() }, json::Json::of(&statements)))
        }
        _ => Err(malformed(
            "a participant has an app, a path without a query, and perhaps data; or a binding and 1 to 1000 statements",
        )),
    }
}

async fn run(
    x: &Exchange<'_>,
    request: Request<'_, RunTransaction>,
) -> Result<Json<ShownTransaction>, Fault> {
    let TransactionRequest { id, timeout, participants } = request.json().await?;
    let key = key_in(&x.parts.headers, names::IDEMPOTENCY_KEY)
        .map_err(|why| malformed(&why.to_string()))?;
    if key.is_some() && id.is_some() {
        return Err(malformed(
            "a transaction is named by its id or by an Idempotency-Key, not both",
        ));
    }

    let of_key = key.map(|key| digest([key]).iter().map(|byte| format!("{byte:02x}")).collect());
    let id = checked(&id.or(of_key).unwrap_or_else(|| fresh_id(&*x.host.world)))?.to_owned();
    let timeout = timeout.map_or(Some(DEFAULT_TIMEOUT), |text| spellings::duration(&text).ok());
    let timeout = timeout.filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX);
    let timeout = timeout
        .ok_or_else(|| malformed("timeout is a duration such as 10s, and an hour at most"))?;
    if !(1..=PARTICIPANTS_MAX).contains(&participants.len()) {
        return Err(malformed("a transaction has 1 to 32 participants"));
    }

    let fingerprint = digest([json::Json::of(&participants).to_string().as_bytes()]);
    let parties = participants
        .into_iter()
        .map(|participant| party(x.host, participant))
        .collect::<Result<Vec<_>, _>>()?;
    let mut bindings = BTreeSet::new();
    if let Some((twice, _)) =
        parties.iter().find(|(party, _)| party.path.is_none() && !bindings.insert(&party.name))
    {
        return Err(malformed(&format!(
            "the binding {} is named twice: give it all its statements at once",
            twice.name
        )));
    }

    let proposal = Proposal {
        id: id.clone(),
        fingerprint,
        parties,
        timeout,
        trace: x.trace.context.to_string(),
    };

    let (entry, how) = match coordinator(x.host)?.run(proposal).await {
        Ok(record) if record.decision() == Decision::Commit => return Ok(Json(record.into())),
        Ok(record) if record.decision() == Decision::Abort => {
            (&codes::ABORTED, format!("is aborted: {}", record.reason.trim_end_matches('.')))
        }
        Ok(record) if record.waits_for_operator() => (&codes::UNKNOWN, AFTER_RESTORE.to_owned()),
        Ok(_) => (&codes::IN_PROGRESS, "is being prepared".to_owned()),
        Err(RunError::Different) => {
            (&codes::MISMATCH, "has other participants or other work".to_owned())
        }
        Err(RunError::NotBegun(fault))
            if fault.is_throttled() || matches!(fault, StoreFault::Full(_)) =>
        {
            let message = format!("the transaction {id} could not begin: {fault}");
            return Err(Fault::new(&codes::STORE, message).of_store(&fault).with("id", id));
        }
        Err(RunError::NotBegun(fault)) => (&codes::STORE, format!("could not begin: {fault}")),
        Err(RunError::Unknown(fault)) => {
            (&codes::UNKNOWN, format!("may or may not be committed: {fault}"))
        }
    };
    let fault = Fault::new(entry, format!("the transaction {id} {how}")).with("id", id);
    Err(if entry.http == 503 { fault.retry_after(Duration::from_secs(1)) } else { fault })
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListTransactions>,
) -> Result<Json<TransactionList>, Fault> {
    let open =
        coordinator(x.host)?.open(&request.query().app(x.host)?).await.map_err(store_fault)?;
    Ok(Json(TransactionList { transactions: open.into_iter().map(Into::into).collect() }))
}

fn not_found(id: &str) -> Fault {
    Fault::new(&codes::NOT_FOUND, format!("there is no transaction {id}"))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetTransaction>,
) -> Result<Json<ShownTransaction>, Fault> {
    let [id] = request.path()?;
    let query = request.query();
    let coordinator = coordinator(x.host)?;
    let address = query.app_id.get().filter(|address| !address.is_empty());
    let mut app = query.app(x.host)?;
    if let Some((app_id, namespace)) = address.and_then(|address| address.split_once('.')) {
        app = StorageName::new(namespace, app_id);
    }

    let record = coordinator.get(&app, checked(&id)?).await.map_err(store_fault)?;
    let identity = coordinator.identity(&app).await.map_err(store_fault)?;
    let lost_after_ms = identity.as_ref().and_then(|identity| identity.lost_after_ms);
    let unknown = || Fault::new(&codes::UNKNOWN, format!("the transaction {id} {AFTER_RESTORE}"));
    match (record, address) {
        // It may be the retry of a lost transaction with that id, which is the one that a participant asks about.
        (Some(record), Some(_)) if lost_after_ms.is_some_and(|ms| record.began_ms > ms) => {
            Err(unknown())
        }
        (Some(record), _) => Ok(Json(record.into())),
        // A participant takes 404 for an abort, so it must not get that from the wrong store, or from one that has lost records.
        (None, Some(address)) if identity.is_none() => Err(malformed(&format!(
            "{address} has coordinated no transaction with this runtime's store"
        ))),
        (None, _) if lost_after_ms.is_some() => Err(unknown()),
        (None, _) => Err(not_found(&id)),
    }
}

async fn forget(
    x: &Exchange<'_>,
    request: Request<'_, ForgetTransaction>,
) -> Result<Json<ShownTransaction>, Fault> {
    let [id] = request.path()?;
    match coordinator(x.host)?
        .forget(checked(&id)?)
        .await
        .map_err(store_fault)?
        .ok_or_else(|| not_found(&id))?
    {
        record if record.decision() == Decision::Undecided => {
            Err(Fault::new(&codes::IN_PROGRESS, format!("the transaction {id} is being prepared")))
        }
        record => Ok(Json(record.into())),
    }
}
