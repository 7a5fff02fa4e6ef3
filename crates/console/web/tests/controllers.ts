// Controller mode: a planned change of master, a failover, and a controller that is down.

import en from "../src/locales/en.json";
import { confirm, press, rows, sees, visit } from "./browser";
import type { Cases } from "./cluster";
import { looksRight, PAGE_LOOKS } from "./looks";
import { withCluster } from "./servers";

export const controllers: Cases = {
  async "controller-mode-is-explained"() {
    await visit("controller");
    await sees(en["empty.controllers"]);
  },

  "controller-elections": () =>
    withCluster(async (cluster) => {
      const controller = await cluster.controller();
      const settings = { brokerName: "broker-a", enableControllerMode: "true", controllerAddr: controller.address };
      const first = await cluster.broker(settings);
      const second = await cluster.broker(settings);
      await cluster.returns("controllers", `"address":"${second.address}","alive":true,"id":2,"inSync":true`);

      await visit("controller", cluster.url);
      await sees(en["replica.leader"], rows("controllers", controller.address));
      await sees(first.address, rows("controller.groups", "broker-a"));
      await press("elect", rows("controller.replicas", second.address));
      await looksRight("controller-elect");
      await confirm("elect.confirm");
      await sees(second.address, rows("controller.groups", "broker-a"));
      await rows("elections", en["election.cause.operator"]).waitFor();
      await cluster.returns("controllers", `"address":"${first.address}","alive":true,"id":1,"inSync":true`);

      await second.kill();
      await cluster.returns("controllers", "connectionClosed");
      await press("refresh");
      await sees(en["finding.singleCopy"]);
      await sees(en["replica.silent"], rows("controller.replicas", second.address));
      await rows("elections", en["election.cause.connectionClosed"]).waitFor();
      await looksRight("controller-failover", PAGE_LOOKS);

      await controller.kill();
      await cluster.returns("controllers", "noControllerLeader");
      await press("refresh");
      await sees(en["controller.noState"]);
      await sees(en["replica.down"], rows("controllers", controller.address));
    }),
};
