package com.example.greeter.provider;

import com.example.greeter.Greeter;
import org.apache.dubbo.config.annotation.DubboService;
import org.apache.dubbo.rpc.RpcContext;

/** Replies with the provider's port, so that you can see where each call went. */
@DubboService
public class PortGreeter implements Greeter {
  @Override
  public String greet() {
    return "hello from " + RpcContext.getServiceContext().getLocalPort();
  }
}
