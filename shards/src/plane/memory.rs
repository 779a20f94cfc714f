//! Derives the memory budgets of planes from the limits of their process.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::PlaneConfig;
use crate::limits::{ADDRESSES_PERCENT, MEMORY_PERCENT, MEMORY_PERCENT_MAX};
use crate::machine::memory_use::{self, Limit, LimitedBy, MemoryUse};
use crate::shedding::Budget;

/// The budgets of this process, each with its configured bytes. No shard takes this lock.
static BUDGETS: Mutex<Vec<(Weak<Budget>, Option<u64>)>> = Mutex::new(Vec::new());

/// Fits the budgets of all planes to the limit of the control group, which can change while they
/// run. Call it every few seconds. It reads files.
pub fn follow_memory_limit() {
    // A group that cannot be read now, for example without a free descriptor, keeps its limit.
    let Some(limit) = limit().filter(|it| it.by == LimitedBy::ControlGroup) else { return };
    for (budget, configured) in &*BUDGETS.lock().unwrap_or_else(PoisonError::into_inner) {
        let bytes = within(limit, *configured);
        if let Some(budget) = budget.upgrade().filter(|it| it.bytes() != bytes) {
            budget.set_bytes(bytes);
            let (limit_mib, mib) = (limit.bytes >> 20, bytes >> 20);
            log::warn!("memory: the control group now leaves {limit_mib} MiB: using {mib} MiB");
        }
    }
}

pub(super) fn new_budget(config: &PlaneConfig) -> Arc<Budget> {
    let budget = Arc::new(Budget::new(config.memory_budget()));
    let mut all = BUDGETS.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(budget, _)| budget.strong_count() > 0);
    all.push((Arc::downgrade(&budget), config.memory_bytes));
    budget
}

pub(super) fn budget_bytes(configured: Option<u64>) -> u64 {
    limit().map_or(configured.unwrap_or(u64::MAX), |limit| within(limit, configured))
}

/// Logs a warning if the budget is smaller than the configured one.
pub(super) fn warn_of_less_memory(config: &PlaneConfig, budget_bytes: u64) {
    if let (Some(told), Some(limit)) = (config.memory_bytes, limit())
        && told > budget_bytes
    {
        log::warn!(
            "memory: {} MiB were asked for, and {} leaves {} MiB: using {} MiB",
            told >> 20,
            limit.by,
            limit.bytes >> 20,
            budget_bytes >> 20,
        );
    }
}

fn limit() -> Option<Limit> {
    memory_use::limit(MemoryUse::open().usage())
}

fn within(limit: Limit, configured: Option<u64>) -> u64 {
    // These limits count addresses, and freed memory may keep its addresses.
    let is_of_addresses = matches!(limit.by, LimitedBy::AddressSpace | LimitedBy::Data);
    let usable = if is_of_addresses { ADDRESSES_PERCENT } else { 100 };
    let percent = |percent| limit.bytes / 100 * usable / 100 * percent;
    configured.map_or(percent(MEMORY_PERCENT), |bytes| bytes.min(percent(MEMORY_PERCENT_MAX)))
}
