import express from "express";
import { Service } from "outrigger-client/express";
import { type Account, accountKey, charge, countRevenue, deposit } from "./accounts.js";
// `listen` runs the workflows and steps that the imported modules declare.
import "./subscriptions.js";

const app = express();
const service = new Service(app);

app.post("/deposit", service.once(deposit));
app.post("/charge", service.once(charge));
app.get("/accounts/:customer", async (request, response) => {
  const account = await service.client.state.get<Account>(accountKey(request.params.customer));
  response.json(account ?? { cents: 0 });
});
service.subscribe("charged", countRevenue);

service.listen();
