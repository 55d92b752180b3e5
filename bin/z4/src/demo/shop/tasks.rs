//! Makes up the tasks of the shop, and their results. All names and addresses are invented.

use serde_json::{Value, json};
use z4_client::{KeyPolicy, NewTask};

use super::plan::{NOISY_TENANT, TENANTS};
use super::rng::DemoRng;

const FIRST_NAMES: [&str; 10] =
    ["Ada", "Bruno", "Chen", "Dara", "Elif", "Femi", "Greta", "Hugo", "Ines", "Kenji"];
const LAST_NAMES: [&str; 8] = ["Berg", "Costa", "Haddad", "Kim", "Novak", "Okafor", "Patel", "Rossi"];
const PRODUCTS: [&str; 6] =
    ["Linen shirt", "Teapot", "Notebook A5", "Desk lamp", "Wool socks", "Sourdough kit"];
const LANGUAGES: [&str; 5] = ["en", "en", "de", "fr", "ja"];
/// How a PNG file of 1,024 by 768 pixels begins.
const PNG_HEADER: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\x04\0\0\0\x03\0\x08\x02\0\0\0";

/// A customer of the shop.
pub(super) struct Customer {
    pub(super) id: String,
    name: String,
    pub(super) email: String,
}

impl Customer {
    pub(super) fn new(dice: &mut DemoRng) -> Self {
        let (first, last) = (dice.pick(&FIRST_NAMES), dice.pick(&LAST_NAMES));
        Self {
            id: format!("c{}", dice.number(100_000..1_000_000)),
            name: format!("{first} {last}"),
            email: format!("{first}.{last}@example.com").to_lowercase(),
        }
    }

    /// Returns a task about this customer.
    pub(super) fn task(&self, task_type: &str, payload: &Value) -> NewTask {
        NewTask::new(payload.to_string()).task_type(task_type).metadata("customer", &self.id)
    }
}

pub(super) fn welcome(dice: &mut DemoRng) -> NewTask {
    let customer = Customer::new(dice);
    let payload = json!({"to": customer.email, "name": customer.name, "language": dice.pick(&LANGUAGES)});
    let task = customer
        .task("send_welcome", &payload)
        .metadata("source", dice.pick(&["web", "web", "ios", "android"]));
    task.key(format!("welcome-{}", customer.id), KeyPolicy::Keep)
}

pub(super) fn receipt(dice: &mut DemoRng) -> NewTask {
    let [.., receipt] = sale(dice);
    receipt
}

/// Returns the steps of a sale: charge the card, write the invoice, send the receipt.
pub(super) fn sale(dice: &mut DemoRng) -> [NewTask; 3] {
    let (customer, order) = (Customer::new(dice), order(dice));
    let (mut items, mut cents) = (Vec::new(), 0);
    for _ in 0..dice.number(1..4) {
        let (quantity, price) = (dice.number(1..3), dice.number(5..90) * 100 - 10);
        items.push(json!({"product": dice.pick(&PRODUCTS), "quantity": quantity, "cents": price}));
        cents += quantity * price;
    }
    let total = json!({"cents": cents, "currency": "EUR"});
    let (shipping, priority) = dice.pick(&[("express", 32), ("standard", 128), ("standard", 128)]);
    let steps = [
        (
            "charge_card",
            json!({"order": order, "total": total, "card": format!("visa-{}", dice.number(1_000..10_000))}),
        ),
        ("write_invoice", json!({"order": order, "total": total, "name": customer.name, "items": items})),
        ("send_receipt", json!({"order": order, "total": total, "to": customer.email, "items": items})),
    ];
    steps.map(|(step, payload)| {
        let task = customer.task(step, &payload).metadata("order", &order).metadata("shipping", shipping);
        task.priority(priority).key(format!("{step}-{order}"), KeyPolicy::Keep)
    })
}

pub(super) fn webhook(dice: &mut DemoRng) -> NewTask {
    // One of the shop's apps writes amounts with a comma. See `BAD_AMOUNT`.
    if dice.fraction() < 0.1 {
        let point = dice.pick(&[',', '.', '.', '.']);
        return refund(point, dice);
    }
    ordinary_webhook(dice)
}

pub(super) fn ordinary_webhook(dice: &mut DemoRng) -> NewTask {
    let (task_type, event) = dice.pick(&[
        ("notify_order", "order.created"),
        ("notify_payment", "order.paid"),
        ("notify_shipment", "order.shipped"),
    ]);
    notification(event, '.', dice).task_type(task_type)
}

pub(super) fn refund(point: char, dice: &mut DemoRng) -> NewTask {
    notification("order.refunded", point, dice).task_type("notify_refund")
}

fn notification(event: &str, point: char, dice: &mut DemoRng) -> NewTask {
    let tenant = dice.pick_by(&TENANTS, |tenant| tenant.share).map_or(NOISY_TENANT, |tenant| tenant.name);
    let order = order(dice);
    let payload = json!({
        "url": format!("https://{tenant}.example/hooks/shop"),
        "event": event,
        "data": {"order": order, "amount": format!("{}{point}90", dice.number(4..250))},
    });
    NewTask::new(payload.to_string()).group(tenant).metadata("order", order)
}

pub(super) fn image(dice: &mut DemoRng) -> NewTask {
    let mut bytes = PNG_HEADER.to_vec();
    bytes.extend((0..dice.number(100..400)).map(|_| dice.number(0..256) as u8));
    let task = NewTask::new(bytes).metadata("content-type", "image/png").metadata("product", product(dice));
    task.task_type("resize_image").metadata("width", dice.pick(&["160", "320", "640"]))
}

pub(super) fn reindex(dice: &mut DemoRng) -> NewTask {
    let (product, field) = (product(dice), dice.pick(&["price", "stock", "stock", "title", "reviews"]));
    NewTask::new(format!("update {field} of product {product}"))
        .task_type("index_product")
        .key(format!("{product}-{field}"), KeyPolicy::Coalesce)
}

pub(super) fn report(dice: &mut DemoRng) -> NewTask {
    let (report, period) =
        (dice.pick(&["sales", "returns", "taxes"]), dice.pick(&["last-week", "last-month"]));
    let tenant = dice.pick(&TENANTS.each_ref()).name;
    NewTask::new(json!({"report": report, "period": period, "tenant": tenant}).to_string())
        .task_type("build_report")
        .metadata("tenant", tenant)
}

pub(super) fn export(dice: &mut DemoRng) -> NewTask {
    let customer = Customer::new(dice);
    let (what, format) = (dice.pick(&["orders", "invoices", "all-my-data"]), dice.pick(&["csv", "json"]));
    let task =
        customer.task("export_data", &json!({"export": what, "format": format, "notify": customer.email}));
    task.key(format!("export-{}", customer.id), KeyPolicy::Keep)
}

pub(super) fn contact(dice: &mut DemoRng) -> NewTask {
    let customer = Customer::new(dice);
    customer.task(
        "sync_contact",
        &json!({"name": customer.name, "email": customer.email, "orders": dice.number(1..30)}),
    )
}

pub(super) fn charged(dice: &mut DemoRng) -> String {
    json!({"status": "captured", "payment": format!("pay_{:08x}", dice.number(0..1 << 32))}).to_string()
}

pub(super) fn invoiced(dice: &mut DemoRng) -> String {
    json!({"pdf": format!("s3://shop-invoices/{}.pdf", dice.number(100_000..1_000_000))}).to_string()
}

pub(super) fn reported(dice: &mut DemoRng) -> String {
    let file = format!("s3://shop-reports/{:06x}.pdf", dice.number(0..1 << 24));
    json!({"pdf": file, "orders": dice.number(2_000..90_000), "pages": dice.number(3..40)}).to_string()
}

fn order(dice: &mut DemoRng) -> String {
    format!("o{}", dice.number(1_000_000..10_000_000))
}

fn product(dice: &mut DemoRng) -> String {
    format!("p{}", dice.number(10_000..100_000))
}
